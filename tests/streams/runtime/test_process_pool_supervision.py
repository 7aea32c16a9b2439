"""How the pool restarts and stops its children. Shell scripts play them."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from moldau.streams.errors import ProcessFailed
from moldau.streams.runtime import process_pool
from moldau.streams.runtime.process_pool import ProcessPool
from moldau.worker.shutdown import ShutdownFlag


def run(script: str, done: Path | None = None) -> ProcessPool:
    """Run one child until the pool stops by itself, or the file `done` exists."""
    pool, stopping = ProcessPool(["/bin/sh", "-c", script], 2), ShutdownFlag()
    spec: Any = None  # a shell does not read it
    pool.start(spec, stopping, lambda: done is not None and done.exists())
    with closing(pool):
        assert stopping.wait(60)
    return pool


def test_a_child_that_is_killed_again_and_again_fails_the_program(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process_pool, "_RESTART_WAIT_S", 0.0)
    with pytest.raises(ProcessFailed, match="killed 5 times in a row, by signal 9"):
        run("kill -9 $$").check()


def test_a_child_that_fails_while_it_stops_fails_the_program(tmp_path: Path) -> None:
    started = tmp_path / "started"
    with pytest.raises(ProcessFailed, match="exited with code 3"):
        run(f"trap 'exit 3' TERM; : > {started}; while :; do sleep 0.05; done", started).check()
