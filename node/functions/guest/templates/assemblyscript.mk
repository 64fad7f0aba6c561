.PHONY: all
all: node_modules
	npm run build

node_modules: package.json
	npm install --no-audit --no-fund
	touch $@
