"""Records what each test costs. `--costs FILE` writes a line for each: CPU seconds, wall seconds, outcome and id.

The CPU time of a child process counts for the test that waits for its end. For a shared server, that is its last test.
"""

from __future__ import annotations

import resource
import time
from collections.abc import Generator
from pathlib import Path

import pytest

from tests.support.plugins import forks


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--costs", type=Path, help="write the CPU time and the outcome of each test to this file")


def pytest_configure(config: pytest.Config) -> None:
    if path := config.getoption("costs"):
        config.pluginmanager.register(CostRecorder(path))


class CostRecorder:
    def __init__(self, path: Path) -> None:
        self._file = path.open("w", encoding="utf-8", buffering=1)  # line by line, so that a crash loses nothing
        self._outcome = "passed"

    def pytest_collection_finish(self) -> None:
        self._file.write(f"{_cpu_seconds():.3f}\t0\t-\t(imports and collection)\n")

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        cpu_before = _cpu_seconds()
        wall_before = time.monotonic()
        self._outcome = "passed"
        line_start = self._file.tell()
        self._file.write(f"0\t0\tfailed\t{item.nodeid}\n")  # this line stays if the process ends during the test
        result = yield
        cpu_s = _cpu_seconds() - cpu_before
        wall_s = time.monotonic() - wall_before
        self._file.seek(line_start)
        self._file.write(f"{cpu_s:.3f}\t{wall_s:.3f}\t{self._outcome}\t{item.nodeid}\n")
        return result

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self._file.write(f"0\t0\t{report.outcome}\t{report.nodeid}\n")

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed and self._outcome != "failed":
            self._outcome = report.outcome

    def pytest_unconfigure(self) -> None:
        self._file.close()


def _cpu_seconds() -> float:
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages) + forks.server.cpu_seconds
