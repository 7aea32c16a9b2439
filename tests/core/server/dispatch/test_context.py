"""What a handler learns from its context."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from moldau.core.base.clock import SystemClock
from moldau.core.base.errors import ErrorCode
from moldau.core.config.broker_config import ListenerAddress
from moldau.core.config.quota_config import QuotaConfig
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.quotas.client_quotas import ClientQuotaManager
from tests.support.metadata.images import with_brokers, with_topics

IMAGE = with_topics(NewTopic("orders", 2))
ORDERS = IMAGE.topics_by_name["orders"]


def context(**services: Any) -> RequestContext:
    known = {
        "controller": SimpleNamespace(image=IMAGE),
        "replicas": SimpleNamespace(by_name={"orders": [object(), None]}),
        "advertised": {"OUTSIDE": ListenerAddress("OUTSIDE", "broker.example", 19092)},
    }
    found = SimpleNamespace(**{**known, **services})
    return RequestContext(cast(Any, found), "INSIDE", "10.0.0.7", ("10.0.0.1", 9092))


def test_quotas_remember_names_of_a_bounded_length() -> None:
    ctx = context()
    ctx.principal = "User:alice"
    ctx.client_id = "x" * 30_000
    assert ctx.quota_identity == ("alice", "x" * 1000)


def test_a_long_client_id_is_capped_in_its_meters_which_are_still_reused() -> None:
    ctx = context(clock=SystemClock())
    quotas = ClientQuotaManager(QuotaConfig())
    ctx.principal = "User:alice"
    ctx.client_id = "x" * 30_000
    meters = ctx.client(quotas)
    assert meters.quota_identity == ctx.quota_identity
    assert ctx.client(quotas) is meters


@pytest.mark.parametrize(
    ("topic", "topic_id", "index", "leader"),
    [
        ("orders", bytes(16), 1, (1, 0)),
        ("", ORDERS.id, 0, (1, 0)),
        ("orders", bytes(16), 2, (-1, -1)),
        ("orders", bytes(16), -1, (-1, -1)),
        ("absent", bytes(16), 0, (-1, -1)),
    ],
)
def test_leader_of_finds_a_partition_by_topic_name_or_id(
    topic: str, topic_id: bytes, index: int, leader: tuple[int, int]
) -> None:
    assert context().leader_of(topic, topic_id, index) == leader


@pytest.mark.parametrize(
    ("topic", "index", "code"),
    [
        ("orders", 1, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        ("orders", 2, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ("orders", -1, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ("absent", 0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
    ],
)
def test_the_error_tells_a_remote_partition_from_an_unknown_one(topic: str, index: int, code: ErrorCode) -> None:
    assert context().not_leader_error(topic, index) == code


def test_the_advertised_host_depends_on_the_listener() -> None:
    inside = context()
    assert inside.advertised_host() == ("10.0.0.1", 9092)
    inside.listener_name = "OUTSIDE"
    assert inside.advertised_host() == ("broker.example", 19092)


def test_brokers_are_listed_with_the_address_of_the_current_listener() -> None:
    image = with_brokers([1, 2])
    ctx = context(config=SimpleNamespace(node_id=1, broker_rack=""), controller=SimpleNamespace(image=image))
    ctx.listener_name = "PLAINTEXT"
    assert ctx.nodes(1) == [(1, "10.0.0.1", 9092, None)]
    assert ctx.nodes(2) == [(2, "localhost", 9092, None)]
    assert ctx.nodes(7) == ctx.nodes(-1) == []
    assert ctx.live_nodes() == [*ctx.nodes(1), *ctx.nodes(2)]
    ctx.listener_name = "OTHER"
    assert ctx.live_nodes() == ctx.nodes(1)


def test_a_broker_that_is_not_registered_names_itself() -> None:
    ctx = context(
        config=SimpleNamespace(node_id=3, broker_rack="r1"), controller=SimpleNamespace(image=MetadataImage())
    )
    assert ctx.live_nodes() == [(3, "10.0.0.1", 9092, "r1")]
