"""A source's records and positions are stored together, whatever fails between."""

from __future__ import annotations

import pytest

from moldau.client.consumer.bulk_reader import BulkReader
from moldau.connect import Setting, SourceBatch, SourceRecord
from moldau.connect.runtime.tasks import TaskState, summary
from tests.connect.matrices import prove_off_diagonal
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.connectors import Lines
from tests.support.scale import prove_after_first
from tests.support.waiting import wait_until


@pytest.mark.slow
@pytest.mark.parametrize("support", prove_after_first(["disabled", "enabled"]))
def test_a_source_goes_on_where_the_last_worker_ended(rig: ConnectRig, support: str) -> None:
    for _ in range(3):
        rig.grow(100)
        with rig.worker(exactly_once_source_support=support) as worker:
            task = worker.create(rig.source()).tasks[0]
            wait_until(lambda task=task: task.records >= 100)
    assert rig.values() == rig.expected()


@pytest.mark.slow
def test_a_failed_task_starts_again_by_itself(rig: ConnectRig) -> None:
    rig.grow(30)
    with rig.worker() as worker:
        task = worker.create(rig.source("Failing")).tasks[0]
        wait_until(lambda: task.restarts > 3 and len(rig.values()) == 30)
    assert rig.values() == rig.expected()
    assert "the source broke" in task.trace or task.state is TaskState.RUNNING


@pytest.mark.slow
def test_two_workers_with_one_source_double_nothing(rig: ConnectRig) -> None:
    rig.grow(100)
    with rig.worker() as one, rig.worker() as other:
        for worker in (one, other):
            worker.create(rig.source(**{"transaction.boundary": "poll"}))
        wait_until(lambda: len(rig.values()) >= 100)
    assert rig.values() == rig.expected()


class Mixed(Lines):
    """Records with keys, headers, times and topics of all kinds in one batch."""

    def poll(self, wait_s: float) -> SourceBatch | None:
        batch = super().poll(wait_s)
        if batch is None:
            return None
        keys = ["a", {"id": 1}, None, "a", "b"]
        records = [SourceRecord("lines", str(number), key) for number, key in enumerate(keys)]
        records += [
            SourceRecord("lines", "5", "b", timestamp=77, headers=[("h", b"1"), ("none", None)], partition=0),
            SourceRecord("others", "6", "b"),
            SourceRecord("lines", "7", "b", timestamp=78),
            SourceRecord("lines", object(), "b"),  # no converter takes it
        ]
        return SourceBatch(records, batch.partition, batch.position)


def test_records_of_all_kinds_keep_their_order_and_parts(rig: ConnectRig) -> None:
    rig.grow(1)
    with rig.worker() as worker:
        (task,) = worker.create(
            {**rig.source(**{"errors.tolerance": "all"}), "connector.class": f"{__name__}:Mixed"}
        ).tasks
        wait_until(lambda: task.records == 8)
        assert task.skipped == 1
    with BulkReader(rig.connection) as reader:
        reader.seek({("lines", 0): 0})
        records = [record for part in reader.read(10) for record in part.records()]
    keys = [b"a", b'{"id":1}', None, b"a", b"b", b"b", b"b"]
    assert [(record.key, record.value) for record in records] == [
        (key, b'"%d"' % number) for key, number in zip(keys, [0, 1, 2, 3, 4, 5, 7], strict=True)
    ]
    assert records[5].timestamp == 77
    assert list(records[5].headers) == [("h", b"1"), ("none", None)]
    assert records[6].timestamp == 78


@pytest.mark.slow
def test_records_wait_for_room_in_the_producer_and_stay_in_order(rig: ConnectRig) -> None:
    rig.grow(3000)
    few = {"producer.override.queue.buffering.max.messages": "700", "producer.override.linger.ms": "0"}
    with rig.worker() as worker:
        worker.create(rig.source(**few) | {"connector.class": "FileStreamSource"})
        wait_until(lambda: len(rig.values()) >= 3000)
    assert rig.values() == rig.expected()


def test_only_the_line_that_is_too_large_is_skipped(rig: ConnectRig) -> None:
    with rig.input.open("w") as file:
        file.write(f"first\n{'x' * 2000}\nlast\n")
    small = {"errors.tolerance": "all", "producer.override.message.max.bytes": "1500"}
    with rig.worker() as worker:
        (task,) = worker.create(rig.source(**small) | {"connector.class": "FileStreamSource"}).tasks
        wait_until(lambda: task.records == 2)
        assert task.skipped == 1
    assert rig.values() == [b'"first"', b'"last"']


def test_only_the_record_that_cannot_be_written_is_skipped(rig: ConnectRig) -> None:
    with rig.worker() as worker:
        task = worker.create(rig.source("HalfText", **{"errors.tolerance": "all"})).tasks[0]
        wait_until(lambda: len(rig.values()) >= 2)
        assert task.skipped == 1
    assert rig.values() == [b'"a"', b'"c"']


@pytest.mark.parametrize(
    ("kind", "support"),
    prove_off_diagonal(["FileStreamSource", "tests.support.apps.connectors:Lines"], ["enabled", "disabled"]),
)
def test_a_record_that_the_cluster_refuses_is_explained(rig: ConnectRig, kind: str, support: str) -> None:
    rig.grow(3)
    with rig.worker(exactly_once_source_support=support) as worker:
        task = worker.create(rig.source(topic="..") | {"connector.class": kind}).tasks[0]
        wait_until(lambda: task.failure is not None)
        assert task.failure is not None
        assert "topic ..: Broker: Invalid topic" in summary(task.failure)


class OnAShare(Lines):
    """Has settings with the names of attributes that the worker sets."""

    share = Setting("share", str, doc="A network share.")  # type: ignore[assignment]
    converters = Setting("converters", str, None, doc="Its own.")  # type: ignore[assignment]
    gauges = Setting("gauges", str, None, doc="The instruments to read.")  # type: ignore[assignment]


def test_a_source_may_have_its_own_share_and_converters(rig: ConnectRig) -> None:
    rig.grow(2)
    rig.once(rig.source(share="logs") | {"connector.class": f"{__name__}:OnAShare"})
    assert rig.values() == rig.expected()
