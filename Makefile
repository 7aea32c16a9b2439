# What a person types. `make` alone says what there is; `make run` and `make test` do their own set-up.
SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
PYTHON := .venv/bin/python
PYTEST := $(PYTHON) -m pytest
# Many container images set this. Each broker that a test starts would then compile its sources: half of its start.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help setup setup-run run check test prove bench dist clean

help: ## say what there is
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-8s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: ## everything: virtual environment, system packages, load generators, Apache Kafka as the peer
	@tools/setup.sh all

setup-run:
	@tools/setup.sh run

run: setup-run ## start a broker and carry this machine's log files through it, live
	@exec .venv/bin/moldau quickstart

check: setup-run ## the quick part: style, types, layers, unit tests
	@.venv/bin/ruff check
	@.venv/bin/ruff format --check --quiet
	@.venv/bin/mypy
	@.venv/bin/lint-imports
	@$(PYTEST) -q -n 4 -m "not interop and not peer and not slow"
	@$(PYTHON) tools/sizes.py

test: setup check ## check, then real clients, durability, hostile input, the wheel
	@$(PYTEST) -n 2 --dist loadfile -m "(interop or peer or slow) and not alone"
	@$(PYTEST) -m alone tests/durability

prove: setup ## the long proofs; writes docs/results/proofs.md
	@PROVE=1 $(PYTEST) -p no:randomly tests/durability tests/fuzz tests/core/coordinators tests/core/server/authorizing \
		tests/core/metadata/test_election_schedules.py tests/core/quorum/test_simulation.py \
		tests/core/server/test_cluster_simulation.py tests/console/test_speed.py \
		--timeout=7200

bench: setup ## Moldau beside Apache Kafka; writes bench/results.json
	@$(PYTHON) -m bench

dist: setup-run ## build the wheel and the sdist into dist/, and check them
	@rm -rf dist
	@$(PYTHON) -m build --no-isolation --outdir dist
	@$(PYTEST) -q tests/test_release.py tests/test_wheel.py

clean: ## remove what was built (not the caches of other tools)
	@rm -rf .venv dist bench/build .mypy_cache .ruff_cache .pytest_cache .import_linter_cache
