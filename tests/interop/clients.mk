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
CONNECT := .cache/interop/connect/.complete
OLDEST_JAVA := .cache/interop/oldest-java/.complete
NODE_RDKAFKA := .cache/interop/node-rdkafka/node_modules/.package-lock.json
KAFKA_PYTHON := .cache/interop/kafka-python/kafka_python-3.0.12/PKG-INFO
FRANZ_TESTS := .cache/interop/franz-tests
LIBRDKAFKA := .cache/interop/librdkafka
FLINK := .cache/interop/flink

$(FRANZ): $(wildcard tests/interop/clients/go/*)
	@mkdir -p $(@D) && cd tests/interop/clients/go && go build -mod=readonly -o $(CURDIR)/$@ .

$(FRANZ_SHARE): $(wildcard tests/interop/clients/go-share/*)
	@mkdir -p $(@D) && cd tests/interop/clients/go-share && go build -mod=readonly -o $(CURDIR)/$@ .

# With the newer franz-go: 1.20.6 can skip records when it aborts just after a leader change.
$(FRANZ_TRANSACTIONS): $(wildcard tests/interop/clients/go-share/transactions/* tests/interop/clients/go-share/go.*)
	@mkdir -p $(@D) && cd tests/interop/clients/go-share && go build -mod=readonly -o $(CURDIR)/$@ ./transactions

$(FRANZ_REGISTRY): $(wildcard tests/interop/clients/go/registry/* tests/interop/clients/go/go.*)
	@mkdir -p $(@D) && cd tests/interop/clients/go && go build -mod=readonly -o $(CURDIR)/$@ ./registry

# Quix Streams requires an older confluent-kafka, so it gets its own environment.
$(QUIX): tests/interop/clients/quix/requirements.txt
	@$(PYTHON) -m venv $(@D) && $(@D)/bin/pip --disable-pip-version-check install -q --no-compile --no-deps -r $< && touch $@

$(LESSON): $(wildcard tests/interop/clients/lesson/*)
	@mkdir -p $(@D) && cd tests/interop/clients/lesson && go build -o $(CURDIR)/$@ .

$(KAFKAJS): $(wildcard tests/interop/clients/js/package*.json)
	@mkdir -p .cache/interop/js && cp tests/interop/clients/js/package*.json tests/interop/clients/js/.npmrc .cache/interop/js
	@npm ci --silent --no-audit --no-fund --prefix .cache/interop/js && touch $@

$(KAFKAJS_REGISTRY): $(wildcard tests/interop/clients/js-registry/package*.json)
	@mkdir -p .cache/interop/js-registry
	@cp tests/interop/clients/js-registry/package*.json tests/interop/clients/js-registry/.npmrc .cache/interop/js-registry
	@cd .cache/interop/js-registry && npm ci --silent --no-audit --no-fund --ignore-scripts && touch $(CURDIR)/$@

$(PROZESS): $(wildcard tests/interop/clients/prozess/package*.json)
	@mkdir -p .cache/interop/prozess
	@cp tests/interop/clients/prozess/package*.json tests/interop/clients/prozess/.npmrc .cache/interop/prozess
	@npm ci --silent --no-audit --no-fund --prefix .cache/interop/prozess && touch $@

$(JAFKA): $(wildcard tests/interop/clients/jafka/*)
	@mvn -q -B -f tests/interop/clients/jafka/pom.xml dependency:copy-dependencies -DoutputDirectory=$(CURDIR)/.cache/interop/jafka/lib
	@javac -cp ".cache/interop/jafka/lib/*" -d .cache/interop/jafka/classes tests/interop/clients/jafka/JafkaClient.java

$(KAFKA)/complete: tools/kafka-home
	@tools/kafka-home $(KAFKA) 4.4.0 && touch $@

# Halves the startup of Kafka's tools. This one loads the classes of the producer, the consumer and the admin client.
$(CLASS_ARCHIVE): $(KAFKA)/complete | $(INSTALLED)
	@KAFKA_OPTS=-XX:ArchiveClassesAtExit=$@ $(BIN)/ottla run -- sh -c '$(KAFKA)/bin/kafka-e2e-latency.sh \
		--bootstrap-server $$KAFKA_BOOTSTRAP_SERVERS --topic t --num-records 1 --record-size 1 --producer-acks all' >/dev/null

$(KAFKA_3)/complete: tools/kafka-home
	@tools/kafka-home $(KAFKA_3) 3.9.1 && touch $@

$(JAVA): $(KAFKA)/complete $(wildcard tests/interop/clients/java/*)
	@javac -cp "$(KAFKA)/libs/*" -d $(@D) tests/interop/clients/java/*.java

$(CONNECT) $(OLDEST_JAVA) $(FLINK)/.complete: .cache/interop/%/.complete: tests/interop/clients/%/pom.xml
	@mvn -q -B -f $< dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory=$(CURDIR)/$(@D)/lib
	@touch $@

# Links the system's librdkafka if librdkafka-dev is installed; building the bundled copy takes minutes.
$(NODE_RDKAFKA): $(wildcard tests/interop/clients/node-rdkafka/package*.json)
	@mkdir -p .cache/interop/node-rdkafka
	@cp tests/interop/clients/node-rdkafka/package*.json tests/interop/clients/node-rdkafka/.npmrc .cache/interop/node-rdkafka
	@BUILD_LIBRDKAFKA=$(if $(wildcard /usr/include/librdkafka/rdkafka.h),0,1) JOBS=$(WORKERS) \
		npm_config_nodedir=$$(node -p 'path.resolve(process.execPath, "../..")') \
		npm ci --silent --no-audit --no-fund --prefix .cache/interop/node-rdkafka && touch $@

$(KAFKA_PYTHON): tests/interop/suites/kafka-python.lock $(DEPENDENCIES)
	@$(PIP) download -q --no-deps --no-build-isolation --no-binary kafka-python \
		--require-hashes -r $< -d .cache/interop/kafka-python
	@tar -xzf .cache/interop/kafka-python/kafka_python-3.0.12.tar.gz -C .cache/interop/kafka-python && touch $@

$(FRANZ_TESTS): $(wildcard tests/interop/clients/go-share/go.*)
	@mkdir -p $(@D) && cd tests/interop/clients/go-share && go test -mod=readonly -vet=off -c -o $(CURDIR)/$@ github.com/twmb/franz-go/pkg/kgo

# Confluent's npm package contains librdkafka's source with its tests.
$(LIBRDKAFKA)/configure: tests/interop/suites/librdkafka.sha256
	@rm -rf $(@D) && mkdir -p $(@D) && cd $(@D) && npm pack --silent @confluentinc/kafka-javascript@1.10.1 && \
		sha256sum --quiet -c $(CURDIR)/$< && tar -xzmf *.tgz --strip-components=3 package/deps/librdkafka

$(LIBRDKAFKA)/tests/test-runner: $(LIBRDKAFKA)/configure
	@cd $(LIBRDKAFKA) && { ./configure --disable-optimization --disable-debug-symbols --disable-curl --disable-gssapi --enable-zstd --no-download && \
		make -j$(WORKERS) libs && make -j$(WORKERS) -C tests build; } > build.log 2>&1 || { tail -50 build.log >&2; exit 1; }

$(FLINK)/NumberRecords.class: tests/interop/clients/flink/NumberRecords.java $(FLINK)/.complete
	@javac -cp "$(FLINK)/lib/*" -d $(@D) $<
