name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    name: make check, Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.14"] # the oldest and the newest in pyproject.toml
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests compare with the released commits
      - uses: actions/setup-python@v6
        id: python
        with:
          python-version: ${{ matrix.python }}
          cache: pip
          cache-dependency-path: requirements/dev.txt
      - run: make check
        env:
          PYTHON: ${{ steps.python.outputs.python-path }} # otherwise the set-up takes the fastest Python that it finds

  test:
    name: make test
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v6
        id: python
        with:
          python-version: "3.11"
          cache: pip
          cache-dependency-path: requirements/dev.txt
      - uses: actions/setup-go@v6
        with:
          go-version-file: tests/interop/clients/franz_go/go.mod
          cache-dependency-path: tests/interop/clients/*/go.sum
      - uses: actions/setup-node@v5
        with:
          node-version: 20
      - run: .ci/run
        env:
          PYTHON: ${{ steps.python.outputs.python-path }}
