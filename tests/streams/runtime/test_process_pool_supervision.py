"""How the pool restarts and stops its children. Shell scripts play them."""

from __future__ import annotations

import multiprocessing
import os
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from moldau.cli.services import stream_child
from moldau.client.config import Connection
from moldau.client.pipeline.model import NodeState
from moldau.client.pipeline.reports import ProgramReport
from moldau.streams.errors import ProcessFailed
from moldau.streams.runtime import process_pool, status
from moldau.streams.runtime.process_pool import ChildReport, ChildSpec, ParentLink, ProcessPool
from moldau.worker.listener import ListenerSecurity
from moldau.worker.shutdown import ShutdownFlag
from tests.support.waiting import wait_until


def run(script: str, done: Path | None = None) -> ProcessPool:
    """Run one child until the pool stops by itself, or the file `done` exists."""
    pool = ProcessPool(["/bin/sh", "-c", script], 2)
    stopping = ShutdownFlag()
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


def test_a_child_stops_when_its_parent_is_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("signal.alarm", alarm := Mock())
    parent, child = multiprocessing.Pipe()
    with parent, child:
        parent.send(ChildSpec(Connection("", {}), http="", security=ListenerSecurity(), once=False, pem_files={}))
        link = ParentLink(os.dup(child.fileno()))
        stopping = ShutdownFlag()
        link.start(lambda: ChildReport(ProgramReport("words")), stopping)
        assert parent.recv().report.name == "words"
        assert not stopping.is_requested
    wait_until(lambda: alarm.called)  # it ends a child whose function hangs
    assert stopping.is_requested


def test_the_status_combines_the_reports_of_all_processes() -> None:
    own = ProgramReport("words", state=NodeState.RUNNING, records_in={"lines": 3})
    child = ProgramReport(state=NodeState.REBALANCING, records_in={"lines": 4}, dropped={"late": 1})
    merged = status._merged(own, [child], 2)
    assert (merged.name, merged.state, merged.processes) == ("words", NodeState.REBALANCING, 2)
    assert (merged.records_in, merged.dropped) == ({"lines": 7}, {"late": 1})


def test_the_error_of_a_child_becomes_the_error_of_the_program(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("signal.signal", Mock())
    monkeypatch.setattr("moldau.cli.services.streams.load", Mock(side_effect=ValueError("a bad word")))
    parent, child = multiprocessing.Pipe()
    with parent, child:
        parent.send(ChildSpec(Connection("", {}), http="", security=ListenerSecurity(), once=False, pem_files={}))
        assert stream_child.main("words:app", str(os.dup(child.fileno()))) == 1
        monkeypatch.setattr(process_pool._WorkerSupervisor, "latest", parent.recv())
    with pytest.raises(ProcessFailed, match="a bad word"):
        run("exit 1").check()
