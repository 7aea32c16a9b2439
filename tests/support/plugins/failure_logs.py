"""Adds the ends of the processes' logs to the report of a failed test.

A log is a file `*.log` in pytest's temporary folders that was written during the test. That includes shared servers.
"""

from __future__ import annotations

import os
import time
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path

import pytest

MOST_LOGS = 8
TAIL_BYTES = 4000

_folder = pytest.StashKey[Path]()
_started = pytest.StashKey[float]()


@pytest.fixture(autouse=True, scope="session")
def _remember_temporary_folder(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> None:
    pytestconfig.stash[_folder] = tmp_path_factory.getbasetemp()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    item.stash[_started] = time.time() - 0.1  # the clock of file times is coarse


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and (folder := item.config.stash.get(_folder, None)):
        for path, tail in _recent_logs(folder, item.stash.get(_started, 0.0)):
            report.sections.append((f"end of {path}", tail))
    return report


def _recent_logs(folder: Path, since: float) -> list[tuple[Path, str]]:
    """Return the paths and the ends of the logs that were written last."""
    logs = []
    for parent, _, names in os.walk(folder):  # unlike `rglob`, it ignores folders that a broker deletes meanwhile
        for path in (Path(parent, name) for name in names if name.endswith(".log") and not name[:20].isdigit()):
            with suppress(OSError):
                status = path.stat()
                if status.st_mtime >= since and status.st_size and path.is_file():
                    with path.open("rb") as log:
                        log.seek(max(status.st_size - TAIL_BYTES, 0))
                        logs.append((status.st_mtime, path, log.read(TAIL_BYTES).decode(errors="replace")))
    return [(path, tail) for _, path, tail in sorted(logs)[-MOST_LOGS:]]
