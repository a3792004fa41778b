# Installs Testcontainers for four languages into .cache/testcontainers. The Makefile includes this file.

LIBRARIES := tests/install/libraries
TESTCONTAINERS := $(addprefix .cache/testcontainers/,java/Recipe.class go/recipe node/recipe.mjs python/.complete)

.cache/testcontainers/java/Recipe.class: $(wildcard $(LIBRARIES)/java/*) tools/maven/parent.xml
	@rm -rf $(@D) && mvn -q -B -f $(LIBRARIES)/java/pom.xml -DoutputDirectory=$(CURDIR)/$(@D)/lib
	@javac --release 25 -cp "$(@D)/lib/*" -d $(@D) $(LIBRARIES)/java/Recipe.java

.cache/testcontainers/go/recipe: $(wildcard $(LIBRARIES)/go/*)
	@mkdir -p $(@D) && go -C $(LIBRARIES)/go build -o $(CURDIR)/$@ .

.cache/testcontainers/node/recipe.mjs: $(wildcard $(LIBRARIES)/node/*)
	@mkdir -p $(@D) && cp $(LIBRARIES)/node/package*.json $(LIBRARIES)/node/.npmrc $(@D)
	@cd $(@D) && npm ci --silent --no-audit --no-fund --ignore-scripts
	@cp $(LIBRARIES)/node/recipe.mjs $@

.cache/testcontainers/python/.complete: $(LIBRARIES)/python/requirements.txt | $(DEPENDENCIES)
	@rm -rf $(@D) && $(PIP) install -q --no-compile --no-deps --target $(@D) -r $< && touch $@
