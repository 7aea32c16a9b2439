"""In `make test`, a shared server runs only as long as its tests."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parent.parent
CONFTEST = """
import pytest

@pytest.fixture(scope="session")
def log():
    with open("events", "a", buffering=1) as events:
        print("start", file=events)
        yield events
        print("stop", file=events)
"""
FILES = ("eventstore/test_a", "eventstore/test_b", "interop/test_c", "tenants/test_d", "core/test_e", "core/test_f")


def test_session_fixtures_end_when_a_worker_turns_to_other_work(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "conftest.py").write_text(CONFTEST)
    for name in FILES:
        path = tmp_path / "tests" / f"{name}.py"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"def test_it(log):\n    print('{name[-1]}', file=log)\n")
    variables = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-P", "-m", "pytest", "-p", "xdist.plugin", "-p", "tests.support.scheduling", "-n", "1"]
    command += [f"--basetemp={tmp_path}/scratch"]
    done = subprocess.run(command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    events = " ".join((tmp_path / "events").read_text().split())
    assert events == "start a b stop start c d stop start e stop start f stop"
