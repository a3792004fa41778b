# Development commands; `make` lists them. Needs Python 3.15 or newer, and a C compiler for the compiled build and for the tests' lz4.
# OTTLA_PURE=1 skips compilation and OTTLA_OPT_LEVEL=0 shortens it (see setup.py).

SHELL := bash
.SHELLFLAGS := -o pipefail -c
# Tests start hundreds of Python processes, which would each recompile the source.
unexport PYTHONDONTWRITEBYTECODE

PYTHON ?= python3
VENV := .venv
# `make test` and `make coverage` do not wait for a compiler, unless another target has already installed the compiled build.
OTTLA_COMPILE ?= $(if $(filter-out test coverage,$(MAKECMDGOALS))$(wildcard $(VENV)/.built-auto-* $(VENV)/.built-1-*),auto,0)
BIN := $(VENV)/bin
PIP := $(BIN)/python -m pip --disable-pip-version-check
RUNTIME := $(VENV)/.runtime
DEPENDENCIES := $(VENV)/.dependencies
# The name records the build options, so that changing one rebuilds.
BUILT := $(VENV)/.built-$(if $(filter 1,$(OTTLA_PURE)),pure,$(OTTLA_COMPILE)-O$(OTTLA_OPT_LEVEL))
INSTALLED := $(DEPENDENCIES) $(BUILT)
WHEELS := build/wheels
SITE_TOOLS := .venv-site/.dependencies
SOURCES := $(shell find src/ottla -type f -not -path '*/__pycache__/*')
WORKERS ?= 3
# PART=2/4 runs the second quarter of a target's tests.
PART =
SLOW =
# .ci/run takes this percentage of each slower suite, besides the tests that always run (see tests/support/parts.py).
# ONLY=sample selects what it takes, and ONLY=rest what it leaves to `make release-check`.
SLOW_UNIT_PERCENT := 20
CLUSTER_PERCENT := 10
INTEROP_PERCENT := 20
ONLY =
share_of = $(ONLY:%=--%=$(1))
PYTEST = $(BIN)/python -m pytest -q -n $(WORKERS) --dist worksteal --durations=10 $(PART:%=--part %)
# Tests are selected by their marks, which docs/development.md explains.
IN_CI := not (soak or suites)
UNIT := $(IN_CI) and not external
WITH_CLIENTS := (jvm or go or node or programs)
# These use the dependencies, and need neither uvloop nor a tool that would limit their versions.
# Each library on which durability or a login depends fails for real in one of them; see docs/design/build.md.
DEPENDENCY_TESTS := common/records common/security common/schemas toolkit/tables common/system/test_linux.py common/test_regexes.py \
	test_lazy_imports.py client/producer/test_traced_sends.py client/worker/test_spans.py \
	server/broker/runtime/test_async_fsync.py server/test_failing_device.py server/metrics/test_metrics.py server/metrics/test_limits.py \
	cli/commands/test_commands.py client/registry/test_transport.py server/registry/test_access.py \
	$(patsubst %,server/cluster/test_%.py,folder services transfers) \
	$(patsubst %,server/console/test_%.py,access browsing export formats records sessions static_files)
THREAD_TESTS := client/test_sync.py client/test_sync_concurrency.py client/test_lazy_producer.py client/producer/test_enqueue.py \
	client/worker/test_process_threads.py
SEAWEEDFS := .cache/seaweedfs/bin/weed
POSTGRESQL_18 := .cache/postgresql-18
PATRONI := .cache/patroni/bin/patroni
IMAGE_BASE := .cache/image-base/.complete
COMPOSE := .cache/compose/bin/docker-compose
HOST_ROOT := .cache/host-root/.complete
KUBERNETES := .cache/kubernetes/bin/kube-apiserver
WINDOWS := .cache/windows/.complete
# These modules contain calls that Windows lacks and never reaches.
POSIX_CALLS := ottla/(common/(clock|system/system)|server/(dialects/stream|storage/(fs/files|fs/links|tools/ownership))).py
FUZZ_SECONDS ?= 5
CRASH_SECONDS ?= 120
SEED ?=
SEED_COUNT ?= 2000
MINUTES ?= 60
SERVE ?=
TESTS ?=
STORE = database
PORT ?= 9092
HTTP ?= 127.0.0.1:9080
REGISTRY ?= 127.0.0.1:8081
SITE_PORT ?= 8000
UPGRADE ?=
STEPS ?=
KAFKA_VERSION ?= 4.4.0
GOLDEN ?=
FILES ?=
SAMPLE ?=

.DEFAULT_GOAL := help
.PHONY: help serve cluster build test test-all test-pure test-pure-build test-install test-lowest test-newest test-free-threaded test-arm64 test-image test-host test-cluster windows test-windows clients interop interop-ottla interop-kafka suites fuzz simulate simulate-client coverage mutate lint lint-platforms docs site site-serve golden bench gate crash release-check soak lock clean

EVERYDAY := serve|test|test-pure|lint|docs|site-serve
DESCRIBED = grep -hE '^[a-z0-9-]+:.*\#\# ' $(MAKEFILE_LIST) | sed -E 's/^/  /; s/:.*\#\# /\t/' | expand -t 22

help: ## list the commands
	@echo "Every day:" && $(DESCRIBED) | grep -E '^  ($(EVERYDAY)) '
	@echo && echo "Now and then:" && $(DESCRIBED) | grep -vE '^  ($(EVERYDAY)) '

IS_NEW_ENOUGH := -c 'import sys; sys.exit(sys.version_info < (3, 15))'
# An environment that an older Python has made is replaced.
make_environment = test -x $(1)/bin/pip && $(1)/bin/python $(IS_NEW_ENOUGH) || { \
	$(PYTHON) $(IS_NEW_ENOUGH) || { echo "ottla needs Python 3.15 or newer, but $(PYTHON) is $$($(PYTHON) --version); set PYTHON=..." >&2; exit 1; }; \
	$(PYTHON) -m venv --clear $(1); }

$(RUNTIME): requirements/schemas.lock
	@echo "ottla: installing the runtime dependencies into $(VENV)"
	@$(call make_environment,$(VENV))
	@$(PIP) install -q --no-deps --require-hashes -r $<
	@touch $@

# pip would spend most of its time on the bytecode of modules that no test imports. Python writes what it needs later.
$(DEPENDENCIES): requirements/dev.lock $(RUNTIME)
	@echo "ottla: installing the development tools into $(VENV)"
	@$(PIP) install -q --no-compile --no-deps --require-hashes -r $<
	@touch $@

# An isolated build, as with `pip install`. Unchanged libraries are reused from build/.
$(BUILT): $(RUNTIME) $(SOURCES) pyproject.toml setup.py
	@echo "ottla: building (log: build/log); OTTLA_PURE=1 skips compilation"
	@mkdir -p build && rm -rf $(WHEELS) $(VENV)/.built-*
	@OTTLA_COMPILE=$(OTTLA_COMPILE) $(PIP) wheel -v --no-deps -w $(WHEELS) . 2>&1 | tee build/log | grep --line-buffered '^ *ottla: ' || { cat build/log >&2; exit 1; }
	@$(PIP) install -q --no-deps --force-reinstall $(WHEELS)/ottla-*.whl
	@echo "ottla: installed $$($(BIN)/ottla --version) in $(VENV)"
	@touch $@

build: $(BUILT) ## build the wheel and install it as .venv/bin/ottla

serve: $(BUILT) ## start a broker on localhost:9092, with its console on port 9080, its schema registry on 8081 and its data in ./ottla-data
	@$(BIN)/ottla serve $(if $(HTTP),--http $(HTTP)) $(if $(REGISTRY),--registry $(REGISTRY)) $(SERVE)

cluster: $(INSTALLED) $(if $(filter s3,$(STORE)),$(SEAWEEDFS)) ## start PostgreSQL and three brokers from localhost:9092 (PORT), with temporary data; STORE=s3 adds SeaweedFS
	@$(BIN)/python -m tests.server.cluster.local --port $(PORT) --store $(STORE)

test: ## run the unit tests on the installed build, except the slow ones unless SLOW=1
test-all: ## compile, and run all unit tests
test-all: SLOW = 1
test test-all: $(INSTALLED)
	@$(if $(SLOW),,echo "ottla: leaving out the tests that are marked slow; make test-all runs them too")
	@$(PYTEST) $(call share_of,$(SLOW_UNIT_PERCENT)) -m '$(UNIT)$(if $(SLOW),, and not slow)'

test-pure: $(DEPENDENCIES) ## run all unit tests on the source, without building; TESTS selects some
	@PYTHONPATH=$(CURDIR)/src $(PYTEST) $(or $(TESTS),-m '$(UNIT)')

# `pip install` gives users the pure build, so it is tested too, in an environment of its own.
ON_PURE_BUILD = $(MAKE) --no-print-directory VENV=.venv-pure WHEELS=build/wheels-pure OTTLA_COMPILE=0
test-pure-build: ## run `make test` on an installation of the pure build, in .venv-pure
	@$(ON_PURE_BUILD) test

test-install: $(INSTALLED) ## install as users do (sdist, wheel) and use each result
	@$(PYTEST) --timeout 900 -m '' tests/install \
		$(addprefix --ignore=tests/install/,test_arm64.py test_image.py test_image_on_docker.py test_host.py test_kubernetes.py)

test-lowest: ## run the tests that use our dependencies on their oldest allowed releases, without uvloop; needs PostgreSQL and micromamba
test-newest: ## the same on their newest releases
test-free-threaded: ## run the client's thread tests on Python without the GIL; needs micromamba
test-lowest test-newest: TESTS = $(DEPENDENCY_TESTS)
test-lowest test-newest: $(SEAWEEDFS)
test-free-threaded: TESTS = $(THREAD_TESTS)
test-free-threaded: export PYTEST_ADDOPTS = -k "not gevent"
test-lowest test-newest test-free-threaded: test-%: $(DEPENDENCIES)
	@tools/environment $* .venv-$*
	@PYTHONPATH=$(CURDIR)/src .venv-$*/bin/python -m pytest -q -n $(WORKERS) --dist worksteal -pno:anyio \
		-m '$(IN_CI) and not $(WITH_CLIENTS)' --ignore=tests/common/security/test_documentation.py $(addprefix tests/,$(TESTS))

# Pydantic pins pydantic-core, so it has an environment of its own, and the other one keeps the oldest pydantic-core.
test-lowest test-newest: test-%: test-%-pydantic
test-%-pydantic: $(DEPENDENCIES)
	@tools/environment $*-pydantic .venv-$*-pydantic
	@PYTHONPATH=$(CURDIR)/src .venv-$*-pydantic/bin/python -m pytest -q -n $(WORKERS) --dist worksteal -pno:anyio \
		-p ottla.testing.plugin tests/client/registry/test_*model*.py

test-arm64: $(DEPENDENCIES) ## use a broker on ARM64 in QEMU, and kill it; needs apt-get and micromamba
	@tools/environment arm64 .venv-arm64
	@$(BIN)/python -m pytest -q --timeout 1800 -m soak tests/install/test_arm64.py

$(HOST_ROOT): tools/host-root tests/released/history.py requirements/cluster.lock contrib/requirements-build.lock $(patsubst %,docs/operations/%.md,production deployment lost-host)
	@tools/host-root $(@D)

$(KUBERNETES):
	@micromamba create -q -y -p $(CURDIR)/.cache/kubernetes -c conda-forge kubernetes-server kubernetes-client etcd

test-host: $(DEPENDENCIES) $(HOST_ROOT) $(KUBERNETES) ## follow the production guide on Debian with systemd, and apply the Kubernetes manifest; needs root
	@OTTLA_OPT_LEVEL=0 PYTHONPATH=$(CURDIR)/src $(BIN)/python -m pytest -q --timeout 3600 -m soak tests/install/test_host.py tests/install/test_kubernetes.py

$(IMAGE_BASE): tools/image-base
	@tools/image-base $(@D)

$(COMPOSE):
	@micromamba create -q -y -p $(CURDIR)/.cache/compose -c conda-forge docker-compose

include tests/install/libraries/libraries.mk

test-image: $(INSTALLED) $(IMAGE_BASE) $(COMPOSE) $(TESTCONTAINERS) ## build the image, and run it with podman, Docker, Compose and Testcontainers; needs root
	@$(BIN)/python -m pytest -q --timeout 1800 -m soak tests/install/test_image.py tests/install/test_image_on_docker.py

$(WINDOWS): tools/windows-python $(DEPENDENCIES)
	@tools/windows-python --install </dev/null && touch $@

windows: $(WINDOWS)

test-windows: $(WINDOWS) ## run a subset of the tests on Windows CPython under Wine; needs wine, micromamba and ld
	@tools/windows-python -m pytest -q -n $(WORKERS) --dist worksteal --timeout 300 --durations=10 -p no:cacheprovider </dev/null

include tests/interop/clients.mk

$(POSTGRESQL_18)/bin/postgres:
	@micromamba create -q -y -p $(CURDIR)/$(POSTGRESQL_18) -c conda-forge postgresql=18

# It has its own Python, because it runs as another user if the tests run as root.
$(PATRONI):
	@micromamba create -q -y -p $(CURDIR)/.cache/patroni -c conda-forge etcd python=3.15 pip
	@$(@D)/python -m pip --disable-pip-version-check install -q --root-user-action ignore 'patroni[etcd3,psycopg2-binary]==4.1.6'

$(SEAWEEDFS):
	@micromamba create -q -y -p $(CURDIR)/.cache/seaweedfs -c conda-forge seaweedfs=4.18

clients: $(SEAWEEDFS) $(KAFKA)/complete $(FRANZ) $(FRANZ_SHARE) $(FRANZ_TRANSACTIONS) $(FRANZ_REGISTRY) $(QUIX) $(LESSON) $(KAFKAJS) $(KAFKAJS_REGISTRY) $(PROZESS) $(JAFKA) $(JAVA) $(OLDEST_JAVA)

interop: interop-ottla interop-kafka ## run third-party clients against the broker; needs the programs that .ci/run installs

# Each file stays on one worker, so that its Kafka or its browser starts once. Files share a broker, so they keep their order.
interop-ottla: $(INSTALLED) $(SITE_TOOLS) clients $(CLASS_ARCHIVE)
	@KAFKA_HOME=$(CURDIR)/$(KAFKA) $(PYTEST) --dist loadfile --no-loadscope-reorder --timeout 300 $(call share_of,$(INTEROP_PERCENT)) \
		-m '$(IN_CI) and $(WITH_CLIENTS)' tests/server/cluster tests/interop

interop-kafka: $(INSTALLED) clients $(CLASS_ARCHIVE)
	@echo "ottla: our client and command line on Apache Kafka"
	@KAFKA_HOME=$(CURDIR)/$(KAFKA) OTTLA_INTEROP_BROKER=kafka $(BIN)/python -m pytest -q --timeout 300 tests/interop/test_our_*_on_kafka.py \
		tests/interop/console/test_main_flows.py

test-cluster: $(INSTALLED) $(SEAWEEDFS) ## test clusters on real PostgreSQL and SeaweedFS; needs PostgreSQL, PgBouncer, curl and micromamba
	@$(PYTEST) --timeout 300 $(call share_of,$(CLUSTER_PERCENT)) -m '$(IN_CI) and external and not $(WITH_CLIENTS)' tests/server/cluster

suites: $(FRANZ_TESTS) $(LIBRDKAFKA)/tests/test-runner $(FLINK)/NumberRecords.class $(KAFKA_3)/complete
suites: $(INSTALLED) $(KAFKA)/complete $(NODE_RDKAFKA) $(KAFKA_PYTHON) ## run third-party clients' test suites and a Flink job on Ottla and Apache Kafka, and mirror a Kafka 3.9
	@for broker in ottla kafka; do echo "ottla: suites on $$broker" && KAFKA_HOME=$(CURDIR)/$(KAFKA) OTTLA_INTEROP_BROKER=$$broker \
		$(BIN)/python -m pytest -q --timeout 1800 -m '' tests/interop/suites || exit 1; done

fuzz: $(INSTALLED) ## fuzz requests, batches and files (FUZZ_SECONDS=5 per target)
	@FUZZ_SECONDS=$(FUZZ_SECONDS) $(PYTEST) --timeout $$(($(FUZZ_SECONDS) + 120)) tests/fuzz

simulate: $(INSTALLED) ## simulate months of faults on a whole broker (SEED_COUNT=2000 seeds from SEED, by default a random one)
	@$(BIN)/python -m tests.simulation $(SEED) --count $(SEED_COUNT) --workers $(WORKERS)

simulate-client: $(INSTALLED) ## simulate applications of the client under faults (SEED and SEED_COUNT as above)
	@$(BIN)/python -m tests.simulation.applications $(SEED) --count $(SEED_COUNT) --workers $(WORKERS)

# Each Python process that finds COVERAGE_PROCESS_START measures itself, and writes a file of its own.
# The tests need the installed command, but PYTHONPATH makes it run the source.
# Measuring slows the tests, so one with a time limit may fail. The report is written all the same.
coverage: export COVERAGE_FILE = $(CURDIR)/build/coverage/data
coverage: $(INSTALLED) $(SEAWEEDFS) ## measure what the unit tests and the cluster's tests reach, into build/coverage/html; needs what test-cluster needs
	@rm -rf build/coverage && mkdir -p build/coverage
	@COVERAGE_PROCESS_START=$(CURDIR)/pyproject.toml PYTHONPATH=$(CURDIR)/src:$(CURDIR)/tests/coverage_hooks \
		$(PYTEST) -p measure_children --timeout 600 $(or $(TESTS),-m '$(IN_CI) and not $(WITH_CLIENTS)'); status=$$?; \
		export PYTHONPATH=$(CURDIR)/src; $(BIN)/coverage combine -q && $(BIN)/coverage report && \
		$(BIN)/coverage html -d build/coverage/html && exit $$status

mutate: $(DEPENDENCIES) ## plant faults in the source FILES, and print those that their nearest tests (or TESTS) miss; SAMPLE=100 tries so many; needs bubblewrap
	@$(BIN)/python -m tools.mutate $(FILES) --workers $(WORKERS) $(if $(TESTS),--tests $(TESTS)) $(if $(SAMPLE),--sample $(SAMPLE))

lint: $(DEPENDENCIES) ## check style, types, import contracts and the catalogue of safeguards
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/mypy
	PYTHONPATH=src $(BIN)/lint-imports
	$(BIN)/python -m tests.safeguards

lint-platforms: $(DEPENDENCIES) ## check types as on macOS and Windows
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin
	$(BIN)/mypy --platform win32 --cache-dir .mypy_cache/win32 --no-warn-unreachable --follow-imports silent --exclude '$(POSIX_CALLS)'

docs: $(DEPENDENCIES) ## generate docs/reference/ from the code
	PYTHONPATH=src $(BIN)/python -m tools.reference

$(SITE_TOOLS): requirements/site.lock
	@echo "ottla: installing the site's generator into $(@D)"
	@$(call make_environment,$(@D))
	@$(@D)/bin/python -m pip --disable-pip-version-check install -q --no-compile --no-deps --require-hashes -r $<
	@touch $@

site: $(SITE_TOOLS) ## build the manual as a site in build/site/html; a broken link or anchor fails; needs git and npm
	@.venv-site/bin/python -m tools.site

site-serve: site ## build the site, and serve it on localhost:8000 (SITE_PORT)
	@.venv-site/bin/python -m http.server --bind 127.0.0.1 --directory build/site/html $(SITE_PORT)

golden: $(DEPENDENCIES) ## record tests/golden/messages and behaviour again from KAFKA_VERSION, and print what changed; GOLDEN=--check writes nothing
	@$(if $(filter newest,$(KAFKA_VERSION)),rm -rf .cache/kafka-newest)
	@tools/kafka-home .cache/kafka-$(KAFKA_VERSION) $(patsubst newest,RELEASE,$(KAFKA_VERSION))
	@PYTHONPATH=src $(BIN)/python -m tools.golden .cache/kafka-$(KAFKA_VERSION) $(GOLDEN)

bench: $(INSTALLED) $(if $(filter image,$(or $(SECTIONS),image)),$(IMAGE_BASE) $(TESTCONTAINERS)) ## measure and rewrite every table of docs/performance.md and benchmarks/README.md (about 90 minutes, or SECTIONS=defaults)
	$(BIN)/python -m benchmarks.page $(SECTIONS)

gate: $(INSTALLED) ## check broker CPU per request and per GB against the C baseline of the same run
	$(BIN)/python -m benchmarks.gate

crash: $(INSTALLED) ## kill the broker repeatedly under load (CRASH_SECONDS=120); no acknowledged record may be lost
	SECONDS=$(CRASH_SECONDS) $(BIN)/python -m benchmarks.crash

release-check: ## the installations, the image, a systemd host, the pure build, and the tests that the samples of .ci/run leave out; needs root
	@.ci/release

FOR_SOAK := $(INSTALLED) clients $(CLASS_ARCHIVE) $(KAFKA_PYTHON) $(POSTGRESQL_18)/bin/postgres $(PATRONI)
soak: $(if $(filter list,$(STEPS)),,$(FOR_SOAK)) ## all other checks, with new seeds, for MINUTES=60; begins with the step that has not passed for the longest time, or runs STEPS
	@KAFKA=$(KAFKA) POSTGRESQL_18=$(POSTGRESQL_18) MINUTES=$(MINUTES) STEPS="$(STEPS)" .ci/soak

lock: ## update the lock files from pyproject.toml; UPGRADE=1 also raises existing pins
	tools/lock $(if $(UPGRADE),--upgrade)

clean: ## remove all build products; keeps ottla-data
	rm -rf $(VENV) .venv-* build dist src/*.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache .cache
