"""kill -9 while the audit log is written: what it lost is the end of a run, and what it holds is whole."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.security.audit.verification import verify
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.scale import amount
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire

pytestmark = pytest.mark.slow

CHANGES = 30  # before each kill, half of them once the log tells of the others


def changes(lines: list[bytes], run: int) -> list[str]:
    """The topics that were made in a run, as the log tells."""
    events = [json.loads(line) for line in lines if line.endswith(b"\n")]
    asked = [event["data"]["asked"] for event in events if event["type"] == "moldau.audit.administration"]
    names: list[str] = [topic["name"] for each in asked for topic in each["topics"]]
    return [name for name in names if name.startswith(f"run-{run}-")]


def lines_in(audit: Path) -> list[bytes]:
    return [line for path in sorted(audit.iterdir()) for line in path.read_bytes().splitlines(keepends=True)]


def test_a_kill_loses_only_the_last_events_of_a_run(tmp_path: Path) -> None:
    audit = tmp_path / "audit"
    runs = amount("audit_kills", test=1, prove=50)
    with MoldauBroker(tmp_path / "broker", {"moldau.audit.dir": str(audit)}) as broker:
        for run in range(runs):
            with Wire(broker.host, broker.port) as wire:
                for number in range(CHANGES):
                    if number == CHANGES // 2:
                        wait_until(lambda run=run: bool(changes(lines_in(audit), run)), "the log tells of the first")
                    made = CreateTopicsRequest([CreatableTopic(f"run-{run}-{number}", 1, 1)])
                    assert wire.call(made, CreateTopicsResponse, 7).topics[0].error_code == 0
            broker.kill()
            broker.start()
    files = {path.name: path.read_bytes().splitlines(keepends=True) for path in sorted(audit.iterdir())}
    found = verify(files.items())
    assert (found.problems, found.last.closed) == ([], True)
    lines = lines_in(audit)
    for run in range(runs):
        told = changes(lines, run)
        assert told
        assert told == [f"run-{run}-{number}" for number in range(len(told))]
