"""A worker that reads the journal and a container's log is killed again and again."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.connect.files.records.test_containers import Node, cri
from tests.connect.journald.test_source import Journal
from tests.support.apps.connect_rig import ConnectRig
from tests.support.brokers.ports import free_port
from tests.support.scale import amount
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

ROUNDS = amount("journal_kills", test=1, prove=3)
EACH = 3000


@pytest.mark.timeout(600)
def test_each_record_arrives_once_through_kill_9(rig: ConnectRig, tmp_path: Path) -> None:
    journal = Journal(tmp_path)
    node = Node(tmp_path)
    common = {"topic": "lines", "node": "north", "batch.size": "50", "transaction.boundary": "poll"}
    for name, settings in (("JournaldSource", journal.settings), ("FileStreamSource", node.settings)):
        (tmp_path / f"{name}.json").write_text(json.dumps({"name": name, "connector.class": name} | settings | common))
    (tmp_path / "worker.properties").write_text(
        f"listeners=http://127.0.0.1:{free_port()}\nmoldau.connectors.file=none"
    )
    files = [*map(str, tmp_path.glob("*.json")), str(tmp_path / "worker.properties")]
    command = [sys.executable, "-m", "moldau", "connect", "run", *files, "-b", rig.connection.bootstrap]

    def numbers(field: str) -> list[int]:
        values = [json.loads(each or b"") for each in rig.values()]
        return [int(each["message"]) for each in values if field in each and each["node"] == "north"]

    for first in range(0, ROUNDS * EACH, EACH):
        journal.say(*range(first, first + EACH))
        for number in range(first, first + EACH):
            node.write(cri("0", tag="P"))
            if first and number % 1000 == 70:  # rotations from before the first start are not read
                node.rotate()
            node.write(cri(str(number)))
        with subprocess.Popen(command) as worker:
            try:
                wait_until(lambda first=first: min(len(numbers("pod")), len(numbers("unit"))) > first, timeout_s=120)
            finally:
                worker.kill()
    subprocess.run([*command, "--once"], check=True, timeout=120)
    assert numbers("pod") == numbers("unit") == list(range(ROUNDS * EACH))
