# Builds and tests a small library, and writes a report. Requires only make and Python.
PYTHON ?= python3
INTERTIE_OUTPUT_DIR ?= out
OUT := $(INTERTIE_OUTPUT_DIR)
SOURCES := $(wildcard edits/*.py)

.PHONY: all test report clean

all: $(OUT)/edits.pyz

build/edits.pyz: $(SOURCES)
	$(PYTHON) -m compileall -q edits
	mkdir -p build/tree
	rm -rf build/tree/edits && cp -R edits build/tree/edits
	$(PYTHON) -m zipapp build/tree --main edits.command:main --output $@

$(OUT)/edits.pyz: build/edits.pyz
	mkdir -p "$(OUT)" && cp $< "$@"

test: build/edits.pyz
	PYTHONPATH=. $(PYTHON) -m unittest discover -v -s tests

report: $(OUT)/edits.pyz
	$(PYTHON) $< kitten sitting > build/sample.json
	cp build/sample.json "$(OUT)/report.json"
	cat "$(OUT)/report.json"

clean:
	rm -rf build out
