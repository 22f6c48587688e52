# All targets share one environment.  Each installs only the packages that it needs, once.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed-dev
# Three workers keep two cores busy. More save no time, and slow the tests' servers until they time out.
WORKERS := 3
PYTEST = $(BIN)/pytest -n $(WORKERS) --dist worksteal
PYTEST_OPTIONS :=
SHARDS := properties bugs simulation processes campaigns installation containers kubernetes databases docs support published shipped shipped-nightly

# Every node and command is a separate process, and would otherwise compile all modules again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: env demo demo-docker test integration deep check bench docs reference screenshots clean

env: $(STAMP)

# The stem is the name of an extra in pyproject.toml, or "core" for none.
$(VENV)/.installed-%: pyproject.toml constraints.txt setup.py $(shell find src -name '*.proto')
	@echo "Installing splitbrain into $(VENV)"
	@test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	@test -x $(BIN)/pip || $(BIN)/python -m ensurepip --default-pip >/dev/null  # uv leaves it out
	@PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_CONSTRAINT=$(CURDIR)/constraints.txt \
		$(BIN)/pip install -q -e ".$(filter-out [core],[$*])"
	@touch $@

demo: $(VENV)/.installed-core
	@$(BIN)/splitbrain demo

demo-docker: $(VENV)/.installed-docker
	@$(BIN)/splitbrain image build
	@$(BIN)/splitbrain demo --on docker

# `test` and `integration` always use the same examples and seeds.  `deep` also generates new ones.
# tests/suites.py assigns the tests to these targets.
test integration: $(STAMP)
	$(PYTEST) --suite $@ $(PYTEST_OPTIONS)

deep:
	@$(MAKE) --keep-going --jobs 1 $(SHARDS:%=deep-%)

deep-%: $(STAMP)
	$(PYTEST) --suite=$* --hypothesis-profile=explore --timeout=1200 $(PYTEST_OPTIONS)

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
