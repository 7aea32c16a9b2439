# `make` alone lists the targets. Each target does its own set-up.
SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
# Not named PYTHON: that variable tells tools/setup.sh which interpreter to use.
VENV_PYTHON := .venv/bin/python
PYTEST := $(VENV_PYTHON) -m pytest
STAGE := tools/stage.sh
RUN_TESTS := $(VENV_PYTHON) -m tools.run_tests
MYPY := $(VENV_PYTHON) -m mypy
NEW_SEED := $(shell echo $$((RANDOM * 32768 + RANDOM)))
# Many container images set this. Each broker that a test starts would then compile its sources: half of its start.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.NOTPARALLEL:
.PHONY: help setup setup-run setup-test setup-check setup-docs setup-prove run lint check check-changed
.PHONY: test test-all test-slow test-external prove bench docs reference dist clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: ## what `make test-all` needs: Python and system packages, Apache Kafka, clients in other languages
	@$(STAGE) setup tools/setup.sh test-all

setup-run setup-test setup-check setup-docs setup-prove: setup-%:
	@tools/setup.sh $*

run: setup-run ## the whole platform on this machine's log files (FOR=SECONDS, ARGS=flags of `moldau up`)
	@exec $(VENV_PYTHON) tools/run.py '$(FOR)' $(ARGS)

lint: setup-test
	@.venv/bin/ruff check --quiet
	@.venv/bin/ruff format --check --quiet
	@report=$$(.venv/bin/lint-imports) || { echo "$$report"; exit 1; }

check: setup-check lint ## style, layers, types and unit tests
ifeq ($(filter test-all,$(MAKECMDGOALS)),) # test-all runs the same
	@$(RUN_TESTS) unit --beside '$(MYPY)'
endif
	@$(VENV_PYTHON) tools/sizes.py

SINCE ?= HEAD
check-changed: setup-check lint ## the same, with only the tests that uncommitted changes can affect (SINCE=COMMIT for more)
	@$(RUN_TESTS) unit --beside '$(MYPY)' --changed-since '$(SINCE)'

test: lint ## style, layers, unit tests, released formats, and a scenario for each layer; needs only Python
	@$(RUN_TESTS) unit,essential

# One run of both tiers imports each test file once, and fills the waits of one tier with the work of the other.
test-all: test setup ## test, and then the tests of test-slow and test-external together
	@$(RUN_TESTS) slow,external --beside '$(MYPY)'

test-slow: setup-check ## types, simulations, and the other scenarios with real processes; needs only Python
	@$(RUN_TESTS) slow --beside '$(MYPY)'

test-external: setup ## the tests with Apache Kafka, other languages' clients, databases, browsers and the manual's pages
	@$(RUN_TESTS) external

prove: export PROVE = 1
prove: export PROVE_SHARE ?= 0.01
prove: export PROVE_SEED ?= $(NEW_SEED)
prove: setup-prove ## all tests, with long runs, large matrices and the deployments, in random order and with new seeds
	@echo "To repeat this run: PROVE_SEED=$$PROVE_SEED make prove"
	@PYTHONHASHSEED=$$PROVE_SEED $(RUN_TESTS) unit,slow,essential,external,prove \
		--beside '$(MYPY) --platform darwin --cache-dir .mypy_cache/darwin' \
		--pytest="-p randomly --randomly-seed=$$PROVE_SEED --timeout=7200"

bench: setup-prove ## Moldau beside its peers; updates bench/results.json and the figures in the docs
	@$(VENV_PYTHON) -m bench --save

# Material announces that it does not support MkDocs 2, which the recorded versions exclude.
docs: export NO_MKDOCS_2_WARNING = 1
docs: setup-docs ## build the manual into site/, and serve it until Ctrl-C (ADDRESS=HOST:PORT)
	@.venv/bin/mkdocs build
	@exec .venv/bin/mkdocs serve $(if $(ADDRESS),--dev-addr $(ADDRESS))

reference: setup-check ## regenerate docs/reference from the code
	@.venv/bin/moldau config reference >docs/reference/config.md
	@$(VENV_PYTHON) -m tools.manual.reference

dist: setup-check ## build the wheel and the sdist into dist/, and check them
	@rm -rf dist
	@$(VENV_PYTHON) -m build --no-isolation --outdir dist
	@$(PYTEST) -q tests/test_release.py tests/test_wheel.py

clean: ## remove what was built (not the caches of other tools)
	@rm -rf .venv build dist site bench/build .mypy_cache .ruff_cache .pytest_cache .import_linter_cache
