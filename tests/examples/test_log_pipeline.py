"""The log pipeline: every line once in the database and once in the counts, also when it runs again."""

from __future__ import annotations

import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

pytestmark = pytest.mark.external


def run(folder: Path, logs: Path) -> dict[str, int]:
    """The events of each severity, after a run; they are the same in both tables."""
    command = [sys.executable, str(ROOT / "examples" / "log_pipeline" / "run.py"), "--once", "--data-dir", str(folder)]
    done = subprocess.run([*command, str(logs)], capture_output=True, text=True, timeout=110)
    assert done.returncode == 0, done.stderr
    with sqlite3.connect(folder / "logs.db") as database:
        events = dict(database.execute("select severity, count(*) from log_events group by severity"))
        counts = dict(database.execute("select severity, sum(n) from log_counts group by severity"))
    database.close()
    assert counts == events
    assert str(events.get("error", 0)) in done.stdout
    assert list((folder / "state").rglob("*.snapshot"))  # beside the broker that it belongs to
    return events


def test_each_line_counts_once(tmp_path: Path) -> None:
    logs = tmp_path / "logs"
    logs.mkdir()
    lines = [f"2026-11-0{day} 10:0{minute}:00 {level} it's done" for day, minute, level in DEEDS]
    (logs / "app.log").write_text("\n".join(lines[:30]) + "\n")
    (logs / "old.log").write_text("\n".join(lines[30:]) + "\n")
    assert run(tmp_path / "data", logs) == {"info": 20, "error": 20, "warning": 20}
    with (logs / "app.log").open("a") as file:
        file.write("2026-11-01 10:00:00 ERROR late\n")
    assert run(tmp_path / "data", logs) == {"info": 20, "error": 21, "warning": 20}


DEEDS = [(1 + number % 7, number % 10, ("INFO", "ERROR", "WARNING")[number % 3]) for number in range(60)]
