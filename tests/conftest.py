"""What every test run does: names the tests skipped for a missing tool, and prints the figures of long tests."""

from __future__ import annotations

import atexit
import gc
import logging
import os
import random
import re
import shutil
import signal
import sys
import tempfile
import threading
from collections.abc import Callable, Generator

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from moldau.core.base import defaults
from moldau.core.base.file_descriptors import raise_open_files_limit
from moldau.core.base.memory import GC_THRESHOLDS
from tests.support import requirements, scale
from tests.support.plugins.tiers import tier_of
from tests.support.threads import OwnThreads, own_threads

# Figures that tests hand over with the `result` fixture, in the order they came.
_results: list[tuple[str, dict[str, object]]] = []

Result = Callable[..., None]


# A machine that stalls for a second says nothing about a property: no example has a time limit.
settings.register_profile(
    "patient",
    max_examples=scale.examples(25),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    derandomize=not scale.proving(),
    database=None,
    print_blob=True,
)
settings.load_profile("patient")

# Hypothesis parses every imported source file for constants to try. That takes longer than a short run's examples,
# and it has no setting.
if not scale.proving():
    providers.is_local_module_file = lambda _path: False

# With the default thresholds, tests that build many objects spend much of their time in the garbage collector.
gc.set_threshold(*GC_THRESHOLDS)

# Stream programs keep snapshots of their state; those of tests do not stay in the home of whoever runs them.
os.environ["XDG_STATE_HOME"] = tempfile.mkdtemp(prefix="moldau-tests-state-")
atexit.register(shutil.rmtree, os.environ["XDG_STATE_HOME"], ignore_errors=True)

# As in a stream program, which sets this before it imports polars. A test module may import polars first.
os.environ.setdefault("POLARS_MAX_THREADS", "1")
# Further threads would spin for a while in each process that imports NumPy.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

# A broker in this process sizes itself by the limit at its start, which must not depend on an earlier test.
raise_open_files_limit()

# Hints spell the command by the program's name. They are the same under `pytest` and `python -m pytest`.
sys.argv[0] = "pytest"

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


@pytest.hookimpl(tryfirst=True)  # before the fixtures of any scope
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Choose the test's defaults, and give it the same random numbers in every run.

    In `make prove`, pytest-randomly seeds the numbers instead.
    """
    os.environ[defaults.VARIABLE] = defaults.NEWEST
    if item.get_closest_marker("old_defaults"):
        del os.environ[defaults.VARIABLE]
    if not item.config.pluginmanager.hasplugin("randomly"):
        random.seed(item.nodeid)


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None]:
    """Collect the clients that a test has left in reference cycles."""
    yield
    filters = str([mark.args for mark in item.iter_markers("filterwarnings")])
    if "kafka" in sys.modules and re.search("default|ResourceWarning|Unraisable", filters):
        gc.collect()  # now, because the test's own filter allows the warning about kafka-python's sockets
    elif tier_of(item) != "unit":
        gc.collect(1)  # otherwise, a producer would keep reconnecting to its stopped broker for minutes


@pytest.fixture(autouse=True, scope="module")
def _collect_test_drivers() -> Generator[None]:
    """A driver's finalizer stops its thread. It would fail in a later test that reaches the recursion limit."""
    yield
    if any(thread.name == "async functions" for thread in threading.enumerate()):
        gc.collect()


@pytest.fixture
def caplog(caplog: pytest.LogCaptureFixture) -> Generator[pytest.LogCaptureFixture]:
    """Capture what the test causes, without the brokers' warning about a busy machine. A failure's report has it."""
    with caplog.filtering(_NotAboutLoad()):
        yield caplog


class _NotAboutLoad(logging.Filter):
    def filter(self, record: logging.LogRecord) -> bool:
        return not str(record.msg).startswith("the event loop was")


@pytest.fixture
def threads() -> Generator[OwnThreads]:
    """The threads that the test starts."""
    with own_threads() as own:
        yield own


@pytest.fixture
def result(request: pytest.FixtureRequest) -> Result:
    """Call it with figures (`result(rounds=5, lost=0)`) to print beside the test's name in the summary."""
    name = request.node.nodeid

    def note(**figures: object) -> None:
        _results.append((name, figures))

    return note


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    missing: dict[str, int] = {}
    for report in terminalreporter.stats.get("skipped", []):
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else str(report.longrepr)
        what = reason.removeprefix("Skipped: ")
        if what.startswith(requirements.MISSING):
            missing[what] = missing.get(what, 0) + 1
    for what, count in sorted(missing.items()):
        terminalreporter.write_line(f"{count} skipped, {what}", yellow=True)
    for name, figures in _results:
        terminalreporter.write_line(f"{name}: " + ", ".join(f"{key}={value}" for key, value in figures.items()))


def pytest_unconfigure(config: pytest.Config) -> None:
    """End with one line for each failure. In CI, pytest's own summary has whole messages, which can be a whole log."""
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    if reporter is None:
        return
    for report in [*reporter.stats.get("error", []), *reporter.stats.get("failed", [])]:
        crash = getattr(report.longrepr, "reprcrash", None)
        where = "" if crash is None else f" ({os.path.basename(crash.path)}:{crash.lineno})"
        message = " ".join(str(report.longrepr if crash is None else crash.message).split())
        reporter.write_line(f"failed: {report.nodeid}{where}: {message[:400]}")
