# `make` alone lists the targets. Each target does its own set-up.
SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
# Not named PYTHON: that variable tells tools/setup.sh which interpreter to use.
VENV_PYTHON := .venv/bin/python
PYTEST := $(VENV_PYTHON) -m pytest
STAGE := tools/stage.sh
# `check` writes here which files hold tests for the later stages.
LATER_FILES := .pytest_cache/later_files.txt
# Many container images set this. Each broker that a test starts would then compile its sources: half of its start.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help setup setup-run setup-check setup-docs setup-prove run check test prove bench docs reference dist clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-10s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: ## what `make test` needs: Python and system packages, Apache Kafka, clients in other languages
	@$(STAGE) setup tools/setup.sh test

setup-run setup-check setup-docs setup-prove: setup-%:
	@tools/setup.sh $*

run: setup-run ## the whole platform on this machine's log files (FOR=SECONDS, ARGS=flags of `moldau up`)
	@exec $(VENV_PYTHON) tools/run.py '$(FOR)' $(ARGS)

check: setup-check ## style, types, layers, unit tests
	@.venv/bin/ruff check
	@.venv/bin/ruff format --check --quiet
	@$(STAGE) layers .venv/bin/lint-imports
	@$(STAGE) 'types and unit' $(VENV_PYTHON) tools/check.py $(LATER_FILES)
	@$(VENV_PYTHON) tools/sizes.py

# More workers than cores: tests with processes wait much of their time.
test: setup check ## check, then real clients, durability, malformed input, the wheel
	@$(STAGE) 'types on macOS' $(VENV_PYTHON) -m mypy --platform darwin --cache-dir .mypy_cache/darwin & types=$$!; \
	$(STAGE) slow $(PYTEST) -n 5 -p tests.support.scheduling -m "(slow or external) and not alone and not prove" --durations=10 @$(LATER_FILES) && wait $$types
	@$(STAGE) alone $(PYTEST) -m "alone and not prove" tests/durability

prove: setup-prove ## the tests marked `prove`, then long runs of simulations, fuzzers and fault tests
	@$(PYTEST) -m prove
	@PROVE=1 $(PYTEST) -p no:randomly --timeout=7200 $$(git grep -lE '\b(amount|examples|Seeds|proving)\(|@given' -- 'tests/*/test_*.py')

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
	@rm -rf .venv dist site bench/build .mypy_cache .ruff_cache .pytest_cache .import_linter_cache
