# Downloads and builds Apache Kafka and the third-party clients into .cache/. The Makefile includes this file.

FRANZ := .cache/interop/franz
FRANZ_SHARE := .cache/interop/franz-share
FRANZ_TRANSACTIONS := .cache/interop/franz-transactions
FRANZ_REGISTRY := .cache/interop/franz-registry
QUIX := .cache/interop/quix/.complete
LESSON := .cache/interop/lesson
KAFKAJS := .cache/interop/js/node_modules/.package-lock.json
KAFKAJS_REGISTRY := .cache/interop/js-registry/node_modules/.package-lock.json
PROZESS := .cache/interop/prozess/node_modules/.package-lock.json
JAFKA := .cache/interop/jafka/classes/JafkaClient.class
KAFKA := .cache/kafka-4.4.0
KAFKA_3 := .cache/kafka-3.9.1
CLASS_ARCHIVE := $(KAFKA)/classes.jsa
JAVA := .cache/interop/java/WordCount.class
OLDEST_JAVA := .cache/interop/oldest-java/.complete
NODE_RDKAFKA := .cache/interop/node-rdkafka/node_modules/.package-lock.json
KAFKA_PYTHON := .cache/interop/kafka-python/kafka_python-3.0.13/PKG-INFO
FRANZ_TESTS := .cache/interop/franz-tests
LIBRDKAFKA := .cache/interop/librdkafka
FLINK := .cache/interop/flink

KAFKA_INPUTS := tools/kafka-home $(wildcard tools/maven/*.xml)
GO_INPUTS := $(wildcard $(addprefix tests/interop/clients/go/,go.* *.go */*.go))
JAVAC := javac --release 25

$(FRANZ): $(GO_INPUTS)
	@mkdir -p $(@D) && go -C tests/interop/clients/go build -o $(CURDIR)/$@ .

$(FRANZ_SHARE) $(FRANZ_TRANSACTIONS) $(FRANZ_REGISTRY): $(FRANZ)-%: $(GO_INPUTS)
	@mkdir -p $(@D) && go -C tests/interop/clients/go build -o $(CURDIR)/$@ ./$*

$(LESSON): $(wildcard tests/interop/clients/lesson/*)
	@mkdir -p $(@D) && go -C tests/interop/clients/lesson build -o $(CURDIR)/$@ .

# Quix Streams cannot be installed on Python 3.15 yet, and it requires an older confluent-kafka than the other tests use.
$(QUIX): tests/interop/clients/quix/requirements.txt
	@rm -rf $(@D) && micromamba create -q -y -p $(CURDIR)/$(@D) -c conda-forge python=3.14 pip
	@$(@D)/bin/python -m pip --disable-pip-version-check install -q --root-user-action ignore --no-compile --no-deps -r $< && touch $@

# node-rdkafka links the system's librdkafka if librdkafka-dev is installed; building the bundled copy takes minutes.
$(NODE_RDKAFKA): export BUILD_LIBRDKAFKA = $(if $(wildcard /usr/include/librdkafka/rdkafka.h),0,1)
$(NODE_RDKAFKA): export JOBS = $(WORKERS)
$(NODE_RDKAFKA): export npm_config_nodedir = $(shell node -p 'path.resolve(process.execPath, "../..")')
$(KAFKAJS_REGISTRY): export npm_config_ignore_scripts = true
$(KAFKAJS) $(KAFKAJS_REGISTRY) $(PROZESS) $(NODE_RDKAFKA): .cache/interop/%/node_modules/.package-lock.json: \
		$(addprefix tests/interop/clients/%/,package.json package-lock.json .npmrc)
	@mkdir -p .cache/interop/$* && cp $^ .cache/interop/$*
	@npm ci --loglevel=error --no-audit --no-fund --prefix .cache/interop/$* >/dev/null && touch $@

$(KAFKA)/complete $(KAFKA_3)/complete: .cache/kafka-%/complete: $(KAFKA_INPUTS)
	@tools/kafka-home $(@D) $* && touch $@

# Halves the startup of Kafka's tools. This one loads the classes of the producer, the consumer and the admin client.
$(CLASS_ARCHIVE): $(KAFKA)/complete | $(INSTALLED)
	@KAFKA_OPTS=-XX:ArchiveClassesAtExit=$@ $(BIN)/ottla run -- sh -c '$(KAFKA)/bin/kafka-e2e-latency.sh \
		--bootstrap-server $$KAFKA_BOOTSTRAP_SERVERS --topic t --num-records 1 --record-size 1 --producer-acks all' >/dev/null

$(JAVA): $(KAFKA)/complete $(wildcard tests/interop/clients/java/*)
	@$(JAVAC) -cp "$(KAFKA)/libs/*" -d $(@D) tests/interop/clients/java/*.java

$(OLDEST_JAVA) $(FLINK)/.complete .cache/interop/jafka/.complete: .cache/interop/%/.complete: tests/interop/clients/%/pom.xml tools/maven/parent.xml
	@rm -rf $(@D)/lib && mvn -q -B -f $< -DoutputDirectory=$(CURDIR)/$(@D)/lib && touch $@

$(JAFKA): tests/interop/clients/jafka/JafkaClient.java .cache/interop/jafka/.complete
	@$(JAVAC) -cp ".cache/interop/jafka/lib/*" -d $(@D) $<

$(KAFKA_PYTHON): tests/interop/suites/kafka-python.lock $(DEPENDENCIES)
	@$(PIP) download -q --no-deps --no-build-isolation --no-binary kafka-python \
		--require-hashes -r $< -d .cache/interop/kafka-python
	@tar -xzf .cache/interop/kafka-python/kafka_python-3.0.13.tar.gz -C .cache/interop/kafka-python && touch $@

$(FRANZ_TESTS): $(wildcard tests/interop/clients/go/go.*)
	@mkdir -p $(@D) && go -C tests/interop/clients/go test -vet=off -c -o $(CURDIR)/$@ github.com/twmb/franz-go/pkg/kgo

# Confluent's npm package contains librdkafka's source with its tests.
$(LIBRDKAFKA)/configure: tests/interop/suites/librdkafka.sha256
	@rm -rf $(@D) && mkdir -p $(@D) && cd $(@D) && npm pack --silent @confluentinc/kafka-javascript@1.11.1 && \
		sha256sum --quiet -c $(CURDIR)/$< && tar -xzmf *.tgz --strip-components=3 package/deps/librdkafka

$(LIBRDKAFKA)/tests/test-runner: $(LIBRDKAFKA)/configure
	@cd $(LIBRDKAFKA) && { ./configure --disable-optimization --disable-debug-symbols --disable-curl --disable-gssapi --enable-zstd --no-download && \
		make -j$(WORKERS) libs && make -j$(WORKERS) -C tests build; } > build.log 2>&1 || { tail -50 build.log >&2; exit 1; }

$(FLINK)/NumberRecords.class: tests/interop/clients/flink/NumberRecords.java $(FLINK)/.complete
	@$(JAVAC) -cp "$(FLINK)/lib/*" -d $(@D) $<
