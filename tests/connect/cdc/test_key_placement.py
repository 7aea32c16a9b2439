"""A table whose rows move to other partitions is read again."""

from __future__ import annotations

import pytest
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

from moldau.client.config import Connection
from moldau.connect.cdc.events import Column, TableEvents
from moldau.connect.cdc.schemas import INT32, INT64
from moldau.connect.destinations import Destinations
from moldau.connect.runtime.source.worker_destinations import WorkerDestinations
from moldau.connect.transforms.chain import Chain
from moldau.serialization.changes.snapshot_marks import find_mark
from tests.connect.cdc.test_table_rereads import TABLE, Capture
from tests.support.brokers.in_process import InProcessBroker

TOPIC = "p.public.t"
STORED = {"moldau_placements": '[[["public","t"],379324907,0,2,false]]'}


@pytest.fixture
def counts(monkeypatch):
    known = {TOPIC: 2}
    monkeypatch.setattr(Destinations, "partition_counts", lambda _, topics: {t: known[t] for t in topics if t in known})
    return known


def insert(capture, key_type):
    capture.events = TableEvents(capture.connector, TABLE, [Column("id", key_type)], ["id"], INT32)
    return capture.events.create([1], {})[0]


@pytest.mark.parametrize(
    ("key_type", "partitions", "reads"), [(INT32, 2, 0), (INT64, 2, 1), (INT32, 3, 1), (INT64, 3, 1)]
)
def test_a_stored_placement_is_compared_after_a_restart(counts, key_type, partitions, reads):
    capture = Capture([1, 2, 3])
    capture.batch(insert(capture, INT32))
    assert capture.incremental.position == STORED
    counts[TOPIC] = partitions
    capture.start(STORED)
    capture.batch(insert(capture, key_type))
    capture.finish()
    assert capture.connector.counts["rereads"] == reads
    mark = find_mark(insert(capture, key_type).headers)
    assert (mark is not None and mark.moved) == (partitions == 3)


def test_a_key_that_changes_before_its_topic_exists_is_remembered(counts):
    counts.clear()
    capture = Capture([1])
    capture.batch(insert(capture, INT64), insert(capture, INT32))
    counts[TOPIC] = 2
    capture.restart()
    capture.finish()
    assert capture.connector.counts["rereads"] == 1


@pytest.mark.usefixtures("counts")
def test_the_position_forgets_a_table_that_is_gone():
    capture = Capture([1])
    capture.tables = []
    capture.start(STORED)
    capture.batch()
    assert capture.incremental.position == {}


@pytest.mark.slow
def test_a_task_keeps_its_counts_and_notices_added_partitions(tmp_path):
    with InProcessBroker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        admin = AdminClient({"bootstrap.servers": address})
        destinations = WorkerDestinations(Chain(()), Connection(address, {"bootstrap.servers": address}))
        assert destinations.partition_counts([TOPIC, "not valid"]) == {}
        admin.create_topics([NewTopic(TOPIC, 2, 1, config={"cleanup.policy": "compact"})])[TOPIC].result(60)
        assert (destinations.is_compacted(TOPIC), destinations.is_compacted("missing")) == (True, False)
        destinations.committed({TOPIC})
        assert destinations.partition_counts([TOPIC]) == {TOPIC: 2}
        admin.create_partitions([NewPartitions(TOPIC, 3)])[TOPIC].result(60)
        assert destinations.has_added_partitions()
        assert destinations.partition_counts([TOPIC]) == {TOPIC: 2}


@pytest.mark.usefixtures("counts")
def test_stored_masks_and_a_stored_takeover_are_continued(caplog):
    capture = Capture([1], {"column.mask.with.3.chars": "a"})
    stored = STORED | {"moldau_masks": 2363977764, "moldau_taken_over": True}
    capture.start(stored)
    assert (capture.incremental.position, caplog.text) == (stored, "")
