# Installs Testcontainers for four languages into .cache/testcontainers. The Makefile includes this file.

LIBRARIES := tests/install/libraries
TESTCONTAINERS := $(addprefix .cache/testcontainers/,java/Recipe.class go/recipe node/recipe.cjs python/.complete)

.cache/testcontainers/java/Recipe.class: $(wildcard $(LIBRARIES)/java/*)
	@rm -rf $(@D) && mvn -q -B -f $(LIBRARIES)/java/pom.xml dependency:copy-dependencies -DoutputDirectory=$(CURDIR)/$(@D)/lib
	@javac -cp "$(@D)/lib/*" -d $(@D) $(LIBRARIES)/java/Recipe.java

.cache/testcontainers/go/recipe: $(wildcard $(LIBRARIES)/go/*)
	@mkdir -p $(@D) && cd $(LIBRARIES)/go && go build -mod=readonly -o $(CURDIR)/$@ .

# The library needs a newer Node.js than Debian 12 has.
.cache/node-22/bin/node:
	@micromamba create -q -y -p $(CURDIR)/.cache/node-22 -c conda-forge nodejs=22

.cache/testcontainers/node/recipe.cjs: $(wildcard $(LIBRARIES)/node/*) | .cache/node-22/bin/node
	@mkdir -p $(@D) && cp $(LIBRARIES)/node/package*.json $(LIBRARIES)/node/.npmrc $(@D)
	@cd $(@D) && npm ci --silent --no-audit --no-fund --ignore-scripts
	@cp $(LIBRARIES)/node/recipe.cjs $@

.cache/testcontainers/python/.complete: $(LIBRARIES)/python/requirements.txt | $(DEPENDENCIES)
	@rm -rf $(@D) && $(PIP) install -q --no-compile --no-deps --target $(@D) -r $< && touch $@
