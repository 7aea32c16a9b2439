"""A running sink notices that its topic was recreated."""

from __future__ import annotations

import gc

import pytest
from confluent_kafka import Uuid

from moldau.client.admin.admin_client import Admin
from moldau.connect.runtime.sink.topic_ids import SinkTopicIds, SinkTopicRecreated
from tests.support.apps.connect_rig import ConnectRig
from tests.support.wire.topic_admin import make_topic


def test_a_topic_with_another_id_is_noticed(rig: ConnectRig) -> None:
    cluster = Admin(rig.connection)
    clock = iter(range(0, 100, 10))
    topics = SinkTopicIds(cluster, lambda: next(clock))
    topics.assign(["lines"])
    topics.check()
    cluster.delete_topic("lines")
    topics.check()
    make_topic(rig.connection.bootstrap, "lines", 1)
    with pytest.raises(SinkTopicRecreated, match="lines was deleted and created again"):
        topics.check()


def test_polling_the_ids_leaks_no_objects(rig: ConnectRig) -> None:
    cluster = Admin(rig.connection)
    expected = [cluster.topics(["lines"])[0].id]
    before = sum(isinstance(item, Uuid) for item in gc.get_objects())
    for _ in range(5):
        assert [topic.id for topic in cluster.poll_topics(["lines", "missing"])] == expected
    assert sum(isinstance(item, Uuid) for item in gc.get_objects()) <= before
