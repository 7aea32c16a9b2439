"""What every test run does: names what was skipped for want of a tool, and in `make prove` writes the results down."""

from __future__ import annotations

import atexit
import gc
import os
import platform
import shutil
import signal
import tempfile
import time
from collections.abc import Callable, Generator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.support import scale, seeds, tools

REPOSITORY = Path(__file__).parent.parent
RESULTS = REPOSITORY / "docs" / "results" / "proofs.md"
PROOFS_HEAD = """# Proofs

The latest run of each long test. `make prove` runs them and updates this page.

| test | date | outcome | figures | system |
|---|---|---|---|---|"""

LONG, LONG_S = ("interop", "peer", "slow"), 400

# Figures that tests hand over with the `result` fixture, in the order they came.
_results: list[tuple[str, dict[str, object]]] = []
_failed: set[str] = set()

Result = Callable[..., None]


# A machine that stalls for a second says nothing about a property: no example has a time limit.
settings.register_profile("patient", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("patient")

# Stream programs keep snapshots of their state; those of tests do not stay in the home of whoever runs them.
os.environ["XDG_STATE_HOME"] = tempfile.mkdtemp(prefix="moldau-tests-state-")
atexit.register(shutil.rmtree, os.environ["XDG_STATE_HOME"], ignore_errors=True)

# What a shell starts in the background is deaf to Ctrl-C, and so are its children: tests that send it would fail there.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Modules and tests stay to the end. The garbage collector would go through all of them again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Tests with processes get more time than the others: what takes half a minute may take two on a slow machine."""
    for item in items if config.getoption("timeout", None) is None else ():
        if any(item.get_closest_marker(kind) for kind in LONG) and item.get_closest_marker("timeout") is None:
            item.add_marker(pytest.mark.timeout(LONG_S))


@pytest.fixture
def result(request: pytest.FixtureRequest) -> Result:
    """Call it with figures (`result(rounds=5, lost=0)`) that `make prove` shall write down beside the test's name."""
    name = request.node.nodeid

    def note(**figures: object) -> None:
        _results.append((name, figures))

    return note


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    missing: dict[str, int] = {}
    for report in terminalreporter.stats.get("skipped", []):
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else str(report.longrepr)
        what = reason.removeprefix("Skipped: ")
        if what.startswith(tools.MISSING):
            missing[what] = missing.get(what, 0) + 1
    for what, count in sorted(missing.items()):
        terminalreporter.write_line(f"{count} skipped, {what}", yellow=True)
    for name, figures in _results:
        terminalreporter.write_line(f"{name}: " + ", ".join(f"{key}={value}" for key, value in figures.items()))


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.failed:
        _failed.add(report.nodeid)


def pytest_sessionfinish(session: pytest.Session) -> None:
    if scale.proving() and _results and not hasattr(session.config, "workerinput"):
        write_results(RESULTS, time.strftime("%Y-%m-%d"), _results, _failed)
        seeds.remember()


def write_results(path: Path, day: str, results: list[tuple[str, dict[str, object]]], failed: set[str]) -> None:
    """The page of proofs: the latest run of each test. Rows of tests that no longer exist are dropped."""
    rows = dict[str, str]()
    if path.exists():
        lines = (line for line in path.read_text().splitlines() if line.startswith("| `"))
        rows = {name: line for line in lines if still_there(name := line.split("`")[1])}
    system = f"Linux {platform.release()}, {os.cpu_count()} cores, Python {platform.python_version()}"
    for name, figures in results:
        shown = ", ".join(f"{key} {value}" for key, value in figures.items())
        rows[name] = f"| `{name}` | {day} | {'FAILED' if name in failed else 'passed'} | {shown} | {system} |"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("\n".join([PROOFS_HEAD, *(rows[name] for name in sorted(rows))]) + "\n")


def still_there(name: str) -> bool:
    """Whether the test file of a node id still has that test."""
    file, _, function = name.partition("::")
    path = REPOSITORY / file
    return path.exists() and f"def {function.partition('[')[0]}(" in path.read_text()
