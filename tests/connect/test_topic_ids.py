"""A running sink notices that its topic was recreated."""

from __future__ import annotations

import pytest

from moldau.client.admin import Cluster
from moldau.connect.topic_ids import TopicIds, TopicRecreated
from tests.support.admin import make_topic
from tests.support.connect_rig import Rig


def test_a_topic_with_another_id_is_noticed(rig: Rig) -> None:
    cluster, clock = Cluster(rig.connection), iter(range(0, 100, 10))
    topics = TopicIds(cluster, lambda: next(clock))
    topics.assign(["lines"])
    topics.check()
    cluster.delete_topic("lines")
    topics.check()
    make_topic(rig.connection.bootstrap, "lines", 1)
    with pytest.raises(TopicRecreated, match="lines was deleted and created again"):
        topics.check()
