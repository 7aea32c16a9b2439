"""Records that a sink refuses are kept with what was wrong."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.connect import Offsets
from moldau.connect.runtime.sink.dead_letter_queue import DeadLetterQueue
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.connectors import JsonLines, written
from tests.support.waiting import wait_until


def test_refused_records_go_to_the_dead_letter_topic(rig: ConnectRig) -> None:
    rig.grow(3)
    dead = {"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "dead"}
    with rig.worker() as worker:
        worker.create(rig.source("Tombstones"))
        (task,) = worker.create(rig.sink(**dead, **{"errors.deadletterqueue.context.headers.enable": "true"})).tasks
        wait_until(lambda: task.records == 2)
    assert written(rig.output) == ["0", "2"]
    with BulkReader(rig.connection) as reader:
        reader.seek({("dead", 0): 0})
        (record,) = [record for part in reader.read(10) for record in part.records()]
    assert record.key == str(rig.input).encode()
    headers = dict(record.headers)
    assert headers["__connect.errors.offset"] == b"1"
    assert headers["__connect.errors.stage"] == b"TASK_PUT"


def test_another_task_may_create_the_topic_first(rig: ConnectRig, monkeypatch: pytest.MonkeyPatch) -> None:
    create = Admin.create_replicated_topic

    def too_late(cluster: Admin, name: str, *more: Any) -> None:
        for _ in range(2 if name == "shared-dead" else 1):
            create(cluster, name, *more)

    monkeypatch.setattr(Admin, "create_replicated_topic", too_late)
    rig.grow(3)
    dead = {"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "shared-dead"}
    with rig.worker() as worker:
        worker.create(rig.source("Tombstones"))
        (task,) = worker.create(rig.sink(**dead)).tasks
        wait_until(lambda: task.records >= 2)
    assert (task.restarts, task.skipped) == (0, 1)


def test_a_dead_letter_is_stored_before_the_sink_may_store_its_offset(
    rig: ConnectRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[str] = []
    flush = DeadLetterQueue.flush

    def flush_dead(queue: DeadLetterQueue) -> None:
        calls.append("dead letters")
        flush(queue)

    def flush_sink(_sink: JsonLines, offsets: Offsets) -> Offsets:
        calls.append("sink")
        return offsets

    monkeypatch.setattr(DeadLetterQueue, "flush", flush_dead)
    monkeypatch.setattr(JsonLines, "flush", flush_sink)
    rig.produce(b"{")
    assert rig.once(rig.sink(**{"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "first"})).skipped == 1
    assert calls[:2] == ["dead letters", "sink"]


@pytest.mark.slow
def test_small_dead_letters_fit_a_topic_with_a_low_size_limit(rig: ConnectRig) -> None:
    Admin(rig.connection).create_topic("dead", 1, 1, {"max.message.bytes": "2000"})
    producer = rig.connection.producer({})
    for number in range(500):
        producer.produce("lines", None, b'"%050d"' % number)
    assert producer.flush(30) == 0
    dead = {"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "dead"}
    with rig.worker() as worker:
        worker.create(rig.sink(**dead))
        wait_until(lambda: len(rig.values("dead")) >= 500)
    assert len(rig.values("dead")) == 500
