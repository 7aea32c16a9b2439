"""Offsets and state notice a topic that was deleted and created again."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.client.admin import Cluster
from moldau.client.config import Connection
from moldau.streams import App, StateMismatch, count
from moldau.streams.errors import TopicRecreated
from moldau.streams.topic_ids import TopicIds
from moldau.streams.worker import Worker
from moldau.worker.stopping import Stopping
from tests.support.admin import make_topic
from tests.support.inprocess import InProcess


def program() -> App:
    app = App("test")
    app.stream("in", value=str).group_by_key().aggregate("t", n=count())
    return app


@pytest.mark.parametrize("topic", ["in", "test-t-changelog"])
def test_an_offset_names_its_topic_and_its_state(topic: str) -> None:
    ids = {"in": "a", "test-t-changelog": "b"}
    known = TopicIds(program().plan(), ids)
    assert known.times("in", known.metadata("in", "5,6")) == known.times("in", "5,6") == "5,6"
    with pytest.raises(TopicRecreated, match=f"topic {topic} was deleted.*streams reset"):
        TopicIds(program().plan(), {**ids, topic: "c"}).times("in", known.metadata("in", "5,6"))


def test_state_notices_a_recreated_input_whose_offsets_are_gone(tmp_path: Path) -> None:
    with InProcess(tmp_path) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        make_topic(connection.bootstrap, "in", 1)
        producer = connection.producer({})
        producer.produce("in", "a", "k")
        assert producer.flush(30) == 0
        Worker(program().plan(), connection, Stopping(), once=True).run()
        Cluster(connection).delete_group("test")
        Cluster(connection).delete_topic("in")
        make_topic(connection.bootstrap, "in", 1)
        with pytest.raises(StateMismatch, match="topic in, which was deleted and created again"):
            Worker(program().plan(), connection, Stopping(), once=True).run()
