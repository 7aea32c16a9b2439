"""The clickstream example counts, answers, and ends with 0."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.brokers.ports import free_port

ROOT = Path(__file__).parents[2]

pytestmark = pytest.mark.external


def test_the_example_prints_the_five_most_viewed_pages(tmp_path: Path) -> None:
    command = [sys.executable, str(ROOT / "examples" / "clickstream" / "run.py"), "--once"]
    command += ["--http", f"127.0.0.1:{free_port()}"]
    home = {**os.environ, "HOME": str(tmp_path)}
    done = subprocess.run(command, capture_output=True, text=True, timeout=110, env=home)
    assert done.returncode == 0, done.stderr
    assert not list(tmp_path.rglob("*.snapshot"))  # its state is as temporary as its broker
    rows = re.findall(r"^\d\d:\d\d +(\d+)  (cz|de|at)  /", done.stdout, re.M)
    assert len(rows) == 5
    views = [int(number) for number, _ in rows]
    assert views == sorted(views, reverse=True)
    assert views[0] > 20  # of 600 in a minute, on the page that most go to
