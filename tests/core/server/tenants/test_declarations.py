"""Declarations fail closed, and mapping a message loses nothing and leaves the original alone."""

from __future__ import annotations

from copy import deepcopy
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode, InvariantBroken
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages.describe_cluster import DescribeClusterRequest
from moldau.core.protocol.messages.list_offsets import ListOffsetsResponse, ListOffsetsTopicResponse
from moldau.core.protocol.schema import schema_of
from moldau.core.server.dispatch.api_registry import ApiEndpoint
from moldau.core.server.tenants import declarations
from moldau.core.server.tenants.error_texts import ErrorTexts
from moldau.core.server.tenants.fields import PLAIN, TOPIC
from moldau.core.server.tenants.scope import TenantScope
from moldau.core.server.tenants.topic_names import own_topic, stored_topic
from moldau.security.tenants.tenant import Tenant

RED = Tenant(name="red", id="red-id", shares={"theirs": "blue.orders"})
DESCRIBE_CLUSTER = APIS[schema_of(DescribeClusterRequest).key]


def scope() -> TenantScope:
    ctx: Any = SimpleNamespace(image=MetadataImage())
    view: Any = SimpleNamespace(tenant=RED)
    return TenantScope(ctx, view, None, 0)


@pytest.mark.parametrize("plain", [None, "host"], ids=["undeclared API", "undeclared field"])
def test_undeclared_apis_and_fields_are_rejected(monkeypatch: pytest.MonkeyPatch, plain: str | None) -> None:
    declared = declarations.declared()
    assert isinstance(declared, dict)
    monkeypatch.setitem(declared, DESCRIBE_CLUSTER.key, declared[DESCRIBE_CLUSTER.key])  # restores it afterwards
    del declared[DESCRIBE_CLUSTER.key]
    if plain is not None:
        declarations.declare(DescribeClusterRequest, plain=plain)
        assert declared[DESCRIBE_CLUSTER.key].undeclared == ("DescribeClusterResponse.brokers.rack",)
    endpoint = ApiEndpoint(DESCRIBE_CLUSTER, 0, lambda *_: pytest.fail("the handler was called"))
    declarations.map_endpoint(endpoint, scope().view)
    ctx = SimpleNamespace(services=SimpleNamespace(audit=None))
    assert endpoint.handle(ctx, DescribeClusterRequest(), 0).error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED


def test_a_misspelt_path_is_an_error() -> None:
    with pytest.raises(InvariantBroken, match=r"no field broker\.host"):
        declarations.declare(DescribeClusterRequest, response={"broker.host": PLAIN})


def test_a_response_is_copied_and_loses_the_rows_of_others() -> None:
    names = ["red.a", "blue.a", "blue.orders", "redder.a", "__consumer_offsets"]
    given = ListOffsetsResponse(7, [ListOffsetsTopicResponse(name) for name in names])
    before = deepcopy(given)
    _, outward = declarations.mappers(schema_of(ListOffsetsResponse).key, 7)
    assert outward is not None
    assert outward(scope(), given) == ListOffsetsResponse(7, [ListOffsetsTopicResponse(n) for n in ("a", "theirs")])
    assert given == before


def test_topic_names_come_back_unchanged() -> None:
    random = Random(1)
    here = scope()
    for _ in range(2000):
        name = "".join(random.choices(["", ".", "!", "red", "a", "theirs"], k=random.randrange(4)))
        stored = stored_topic(RED, name)
        assert stored.startswith("red.") or name == "theirs"
        assert TOPIC.inward(here, name, None) == stored
        assert TOPIC.outward(here, stored, None) == own_topic(RED, stored) == name


@pytest.mark.parametrize(
    ("stored", "own"),
    [
        ("Topic 'red.red.a' already exists.", "Topic 'red.a' already exists."),
        ("in topic partition red.a-0.", "in topic partition a-0."),
        ("in topic partition blue.orders-3", "in topic partition theirs-3"),
        ("User:red/alice is shared.by fred.a", "User:alice is shared.by fred.a"),
        ("A limit of the tenant red. Retry.", "A limit of the tenant red. Retry."),
    ],
)
def test_error_messages_lose_the_tenant_prefix(stored: str, own: str) -> None:
    assert ErrorTexts(RED, MetadataImage(), None).own(stored) == own
