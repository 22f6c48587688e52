# All targets share one environment.  Each installs only the packages that it needs, once.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed-dev
# Three workers keep two cores busy. More save no time, and slow the tests' servers until they time out.
WORKERS := 3
PYTEST = $(BIN)/pytest -n $(WORKERS) --dist worksteal
PYTEST_OPTIONS :=
COLLECT = $(BIN)/pytest --collect-only >/dev/null 2>&1
SHARDS := properties bugs simulation processes campaigns installation containers kubernetes databases docs support published shipped shipped-nightly
# Selects the cases of the deep tests: a day of the week from 1 to 7, or "all".  See tests/rotation.py.
override ROTATION := $(or $(ROTATION),$(shell date -u +%u))

# Every node and command is a separate process, and would otherwise compile all modules again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: env demo demo-docker test integration deep shards check bench docs reference screenshots clean

env: $(STAMP)

# The stem is the name of an extra in pyproject.toml, or "core" for none.
$(VENV)/.installed-%: pyproject.toml constraints.txt setup.py $(shell find src -name '*.proto')
	@echo "Installing splitbrain into $(VENV)"
	@PYTHON=$(PYTHON) scripts/install.sh $(VENV) ".$(filter-out [core],[$*])"
	@touch $@

# Each of pytest's workers would otherwise compile all test modules itself, and each simulated Python program
# would compile `guest`, because it writes no bytecode.  The test run reports any error.
$(VENV)/.compiled: $(STAMP)
	@echo "Compiling the tests"
	@$(BIN)/python -m compileall -q src/splitbrain/guest
	@$(COLLECT) tests/[a-h]*/ & $(COLLECT) tests/[i-z]*/ tests/test_*.py; wait
	@touch $@

demo: $(VENV)/.installed-core
	@$(BIN)/splitbrain demo

demo-docker: $(VENV)/.installed-docker
	@$(BIN)/splitbrain image build
	@$(BIN)/splitbrain demo --on docker

# `test` and `integration` always use the same examples and seeds.  `deep` also generates new ones.
# tests/suites.py assigns the tests to these targets.
test integration: $(VENV)/.compiled
	$(PYTEST) --suite $@ $(PYTEST_OPTIONS)

deep:
	@$(MAKE) --keep-going --jobs 1 $(SHARDS:%=deep-%) ROTATION=$(ROTATION)

deep-%: $(VENV)/.compiled
	$(PYTEST) --suite=$* --rotation=$(ROTATION) --hypothesis-profile=explore --timeout=1200 $(PYTEST_OPTIONS)

shards:
	@echo $(SHARDS)

check: $(STAMP)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/python tests/import_cycles.py

bench: $(STAMP)
	@for file in benchmarks/*.py; do echo "== $$file"; $(BIN)/python $$file || exit 1; done

docs: $(VENV)/.installed-docs
	rm -rf site
	$(BIN)/python -m scripts.site site
	@echo "To browse the site, run: python3 -m http.server --bind 127.0.0.1 --directory site"

reference: $(STAMP)
	$(BIN)/python -m scripts.reference
	$(BIN)/pytest -q tests/results/test_schema.py --rewrite

screenshots: $(STAMP)
	$(BIN)/python -m scripts.screenshots

clean:
	rm -rf $(VENV) build dist site src/*.egg-info
