"""A tenant on a cluster, where responses are forwarded as bytes and records wait for replicas."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from moldau.core.protocol.messages.produce import ProduceResponse
from tests.support.tenants import tenant_cluster
from tests.support.waiting import wait_until
from tests.support.wire import batches
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, produce_request

ORDERS = CreateTopicsRequest([CreatableTopic("orders", 1, 3)], 30_000)


def topics(wire: Wire) -> list[str]:
    return [topic.name for topic in wire.call(MetadataRequest(None), MetadataResponse, 12).topics]


@pytest.mark.slow
def test_every_broker_maps_forwarded_and_replicated_requests(tmp_path: Path) -> None:
    with tenant_cluster(tmp_path, threads=True) as site:
        with site.wire("red/admin") as red:
            (created,) = red.call(ORDERS, CreateTopicsResponse, 7).topics
            assert (created.name, created.error_code) == ("orders", 0)
            wait_until(lambda: topics(red) == ["orders"], "the topic is known")
            leader = red.call(MetadataRequest(None), MetadataResponse, 12).topics[0].partitions[0].leader_id
        for node in range(3):
            with site.wire("red/admin", node) as red, site.wire("blue/admin", node) as blue:
                wait_until(lambda: topics(red) == ["orders"], "the topic is known")
                assert topics(blue) == []
                (again,) = red.call(ORDERS, CreateTopicsResponse, 7).topics
                assert (again.name, again.error_message) == ("orders", "Topic 'orders' already exists.")
                deletion = DeleteTopicsRequest([DeleteTopicState(None, created.topic_id)], timeout_ms=30_000)
                (row,) = blue.call(deletion, DeleteTopicsResponse, 6).responses
                assert (row.name, row.topic_id, row.error_code) == (None, created.topic_id, ErrorCode.UNKNOWN_TOPIC_ID)
                code = 0 if node + 1 == leader else ErrorCode.NOT_LEADER_OR_FOLLOWER
                for version in (7, 12):
                    request = produce_request(Topic("orders"), batches.build([b"x"]))
                    (written,) = red.call(request, ProduceResponse, version).responses
                    assert (written.name, written.partition_responses[0].error_code) == ("orders", code)
