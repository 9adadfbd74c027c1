# The two commands of the README are `make demo` and `make test`; `make help` lists the rest.
# Needs git, make and Python 3.15; everything else is installed by tools/environment.py into
# .venv/ and .tools/, and from the Debian or Ubuntu archive where a program is missing.

PYTHON ?= python3
VENV   := .venv/bin
PART   ?=
RESUME ?=
WORKERS ?=
MINUTES ?=
AGENTS  ?= 4
SEED    ?= 1

# Each suite has the name of its target. PART="unit mypy" selects parts; RESUME=1 skips what has passed.
# WORKERS=2 sets how many parts run at once. The default follows the cores and the memory.
RUN_SUITE = $(VENV)/python -m tools.check --suite $@ $(if $(filter-out 0,$(RESUME)),--resume) $(if $(WORKERS),--workers $(WORKERS)) $(PART)
CHECK_PYTHON = $(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 15))' \
    || { echo "Intertie needs Python 3.15 or newer: make PYTHON=python3.15 ..." >&2; exit 2; }

.DEFAULT_GOAL := help
.PHONY: help demo bundle test test-e2e test-all test-hosts test-benchmarks test-rotation release-check test-parts record coverage explore chaos lint fmt stubs docs site figures baseline pins environment environment-test environment-slow clean

help:  ## list the targets
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 20

demo: environment  ## join a region, route tasks and verify the invoice, on this machine; KEEP=1 leaves it running
	@$(VENV)/python -m examples.demo $(if $(KEEP),--keep)

bundle: environment  ## build one archive with Python and all programs into dist/ (needs micromamba); ARCH=x86_64 or aarch64
	@$(VENV)/python -m tools.bundle $(if $(ARCH),--arch $(ARCH))

test: environment-test  ## static checks, unit tests, some seeds and a task through every service
	@$(RUN_SUITE)

test-e2e: environment-test  ## contract, integration and end-to-end tests; CI runs these and `make test` for every change
	@$(RUN_SUITE)

test-all: environment-test  ## heavy tests, chaos, more seeds, the wheels and the site (needs micromamba and several GB); RESUME=1 continues
	@$(PYTHON) tools/environment.py heavy
	@$(RUN_SUITE)

test-hosts: environment-test  ## Slurm, Kubernetes and Debian guests (needs root and micromamba); RESUME=1 continues
	@$(PYTHON) tools/environment.py hosts
	@$(RUN_SUITE)

test-benchmarks: environment-slow  ## run each benchmark at a small scale (needs root, micromamba and INTERTIE_DATA); RESUME=1 continues
	@$(RUN_SUITE)

test-rotation: environment-slow  ## the slow parts outside the release gate that have waited longest, for about MINUTES=120 (needs root and micromamba)
	@$(RUN_SUITE) $(if $(PART),,$$($(VENV)/python -m tools.last_passed --due $(or $(MINUTES),120)))

release-check: environment-slow  ## all that a release must pass, on one commit (needs root and micromamba); RESUME=1 continues
	@$(RUN_SUITE)

test-parts: environment-test  ## list the parts of the suites; to run some: make test PART="unit mypy"
	@for suite in test test-e2e test-all test-hosts test-benchmarks; do echo "make $$suite"; $(VENV)/python -m tools.check --suite $$suite --list | sed 's/^/  /'; done

record: environment-test  ## record the commits and the times of the slow parts that have passed
	@$(VENV)/python -m tools.durations
	@$(VENV)/python -m tools.last_passed

coverage: environment-test  ## run the tests of `make test` and `make test-e2e` under coverage, and check the minimum of each package
	@$(if $(filter-out 0,$(RESUME)),,rm -rf .tools/coverage;) mkdir -p .tools/coverage
	@$(RUN_SUITE)

explore: environment-test  ## look for new bugs with random examples and seeds; each run differs
	@$(RUN_SUITE)

chaos: environment-test  ## inject faults into real processes, then check every guarantee: make chaos MINUTES=10 AGENTS=4 SEED=7
	@INTERTIE_CHAOS_S=$$(($(or $(MINUTES),3) * 60)) INTERTIE_CHAOS_AGENTS=$(AGENTS) INTERTIE_TEST_SEED=$(SEED) \
	    $(VENV)/python -m pytest -q -s -n 0 tests/e2e/chaos/test_chaos.py

lint: environment-test  ## run the checks that take seconds: style, types, layers, protocol
	@$(RUN_SUITE)

fmt: environment-test  ## format the code and apply safe fixes
	@$(VENV)/ruff check --fix-only --quiet .
	@$(VENV)/ruff format --quiet .

stubs: environment-test  ## regenerate client/intertie/api from proto/
	@$(VENV)/python -m tools.stubs

docs: environment-test  ## regenerate the generated pages of docs/
	@$(VENV)/python -m tools.generated

site: environment-test  ## build the documentation site into build/site
	@NO_MKDOCS_2_WARNING=1 $(VENV)/python -m mkdocs build
	@echo "To read it: $(PYTHON) -m http.server --bind 127.0.0.1 --directory build/site"

figures: environment-figures  ## draw the plot of docs/figures/ (minutes; needs the traces in INTERTIE_DATA)
	@$(VENV)/python -m bench.figures

baseline: environment-test  ## accept the protocol as it is (needs an ADR, see CONTRIBUTING.md)
	@$(VENV)/python -m tools.protocol baseline

pins:  ## install the newest allowed version of every dependency and pin it for the checks
	@rm -rf .venv tools/constraints.txt
	@$(MAKE) --no-print-directory environment-test environment-figures
	@{ echo "# Every package of .venv/, pinned for repeatable installs; generated by: make pins"; \
	    $(VENV)/pip freeze --exclude-editable --exclude pip; } > tools/constraints.txt

environment:
	@$(CHECK_PYTHON)
	@$(PYTHON) tools/environment.py demo

environment-test:
	@$(CHECK_PYTHON)
	@$(PYTHON) tools/environment.py test

environment-slow: environment-test
	@$(PYTHON) tools/environment.py heavy
	@$(PYTHON) tools/environment.py hosts

environment-figures: environment-test
	@$(PYTHON) tools/environment.py figures

clean:  ## remove the environment, tools and caches
	@rm -rf .venv .tools .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	@rm -rf dist build .coverage* *.egg-info
	@find . -name __pycache__ -type d -prune -exec rm -rf {} +
