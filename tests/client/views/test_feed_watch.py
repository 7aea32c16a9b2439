"""A query learns of failures anywhere upstream of its view, and of no others."""

from contextlib import closing
from itertools import pairwise

import pytest
from confluent_kafka import TopicPartition

from moldau.client.admin.admin_client import Admin
from moldau.client.pipeline import failed_feeds
from moldau.client.pipeline.model import NodeKind, NodeState, PipelineEdge, PipelineGraph, PipelineNode
from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.client.views.feed_watch import FeedWatch
from moldau.streams.runtime.view_declarations import publish_views
from tests.support.security.limited_user import team_in


def view_of(program, topic):
    return ViewDeclaration(
        program, name=topic, topic=topic, topic_id=f"id of {topic}", kind=ViewKind.UPDATING, columns={"n": "INTEGER"}
    )


def pipeline(source_state):
    """Return a chain from a source to a failed sink. Its program also reads its own output."""
    nodes = (
        PipelineNode(NodeKind.SOURCE, "shop", source_state),
        PipelineNode(NodeKind.TOPIC, "orders", topic_id="id of orders"),
        PipelineNode(NodeKind.PROGRAM, "sums"),
        PipelineNode(NodeKind.TOPIC, "totals", topic_id="id of totals"),
        PipelineNode(NodeKind.SINK, "copy", NodeState.FAILED),
    )
    edges = [PipelineEdge(source.id, target.id) for source, target in pairwise(nodes)]
    return PipelineGraph(nodes, (*edges, PipelineEdge("topic:totals", "program:sums")))


@pytest.mark.parametrize("state", [NodeState.RUNNING, NodeState.PAUSED, NodeState.UNREACHABLE])
def test_a_failure_downstream_or_one_missed_response_does_not_count(state):
    assert failed_feeds.failed_feeds(pipeline(state)) == {}


def test_a_failed_connector_is_named_only_to_those_who_may_describe_the_cluster(tmp_path, monkeypatch):
    monkeypatch.setenv(failed_feeds.FEEDS_DIR, str(tmp_path / "feeds"))
    failed_feeds.write_failed_feeds(pipeline(NodeState.FAILED))
    view = view_of("sums", "totals")
    with team_in(tmp_path / "data") as team:
        watch = FeedWatch(team.admin)
        assert watch.problems(view) == ["the connector 'shop', which feeds it, has failed"]
        assert FeedWatch(team.bob).problems(view) == ["a connector that feeds it has failed"]
        monkeypatch.setattr(failed_feeds, "_VALID_S", 0)
        assert watch.problems(view) == []


@pytest.mark.slow
def test_the_programs_of_upstream_views_are_checked_once_even_in_a_cycle(tmp_path):
    with team_in(tmp_path) as team:
        team.create("totals", "ranks")
        for program, read, written in (("sums", "ranks", "totals"), ("top", "totals", "ranks")):
            publish_views(team.admin, Admin(team.admin), program, [view_of(program, written)], [written])
            with closing(team.admin.consumer({"group.id": program})) as consumer:
                consumer.commit(offsets=[TopicPartition(read, 0, 0)], asynchronous=False)
        assert FeedWatch(team.admin).problems(view_of("top", "ranks")) == [
            "its program 'top' is not running",
            "the program 'sums', which feeds it, is not running",
        ]
