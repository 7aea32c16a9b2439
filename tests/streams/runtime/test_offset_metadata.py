"""Offsets and state notice a topic that was deleted and created again."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.streams import App, StateMismatch, count
from moldau.streams.editing.manifest import Manifest, StoredStage
from moldau.streams.errors import KeysMoved, SourceTopicRecreated
from moldau.streams.runtime.edits.manifest_topic import ManifestTopic
from moldau.streams.runtime.offset_metadata import OffsetMetadataCodec, stored_loss
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.support.wire.topic_admin import make_topic


def program() -> App:
    app = App("test")
    app.stream("in", value=str).group_by_key().aggregate("t", n=count())
    return app


@pytest.mark.parametrize("topic", ["in", "test-t-changelog"])
def test_an_offset_names_its_topic_and_its_state(topic: str) -> None:
    ids = {"in": "a", "test-t-changelog": "b"}
    known = OffsetMetadataCodec(program().plan(), ids)
    assert known.times("in", known.metadata("in", "5,6")) == known.times("in", "5,6") == "5,6"
    with pytest.raises(SourceTopicRecreated, match=f"topic {topic} was deleted.*streams reset"):
        OffsetMetadataCodec(program().plan(), {**ids, topic: "c"}).times("in", known.metadata("in", "5,6"))


def test_a_large_program_fits_the_brokers_limit_and_notices_any_recreated_topic() -> None:
    app = App("test")
    groups = app.stream("in", value=str).group_all()
    for number in range(150):
        groups.aggregate(f"t{number}", n=count())
    plan = app.plan()
    ids = dict.fromkeys(["in", *plan.internal_topics], "old")
    before = OffsetMetadataCodec(plan, ids)
    stored = {topic: before.metadata(topic, "5") for topic in plan.inputs}
    assert max(map(len, stored.values())) < 1024
    for recreated in plan.internal_topics[:20]:
        after = OffsetMetadataCodec(plan, {**ids, recreated: "new"})
        with pytest.raises(SourceTopicRecreated, match=recreated):
            [after.times(topic, text) for topic, text in stored.items() if topic != recreated]


@pytest.mark.slow
def test_a_manifest_may_exceed_a_megabyte(tmp_path: Path) -> None:
    manifest = Manifest({f"view-{number}": StoredStage([], "amount BIGINT, " * 300) for number in range(400)})
    with small_broker(tmp_path) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        topic = ManifestTopic("test", connection, Admin(connection))
        topic.save(manifest, is_vital=True)
        assert topic.read() == manifest


@pytest.mark.slow
def test_state_notices_a_recreated_input_whose_offsets_are_gone(tmp_path: Path) -> None:
    with small_broker(tmp_path) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        make_topic(connection.bootstrap, "in", 1)
        producer = connection.producer({})
        producer.produce("in", "a", "k")
        assert producer.flush(30) == 0
        StreamWorker(program().plan(), connection, ShutdownFlag(), once=True).run()
        Admin(connection).delete_group("test")  # rejected unless the program has left its group
        Admin(connection).delete_topic("in")
        make_topic(connection.bootstrap, "in", 1)
        with pytest.raises(StateMismatch, match="topic in, which was deleted and created again"):
            StreamWorker(program().plan(), connection, ShutdownFlag(), once=True).run()


def test_the_partition_count_of_a_keyed_topic_is_stored_and_checked() -> None:
    plan = program().plan()
    assert OffsetMetadataCodec(plan, {}, {"t": 2}).metadata("t", "5") == "5;,#=2"
    grown = OffsetMetadataCodec(plan, {}, {"t": 3})
    assert grown.times("t", "5;") == "5"  # written by an earlier version
    with pytest.raises(KeysMoved, match="had 2 partitions and now has 3"):
        grown.times("t", "5;,#=2")


def test_an_offset_stores_that_its_captured_table_lacks_rows() -> None:
    stored = ";,?=1798371000000"
    assert OffsetMetadataCodec(program().plan(), {}).metadata("in", "", loss=1798371000000) == stored
    assert stored_loss(stored) == 1798371000000
    assert stored_loss(";") == 0
