"""No tenant can see or change anything of another, in any API and version; and the test notices planted faults."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.schema import message, string
from moldau.core.server.dispatch.response_cache import ResponseCache
from moldau.core.server.handlers.common import share_requests
from moldau.core.server.tenants import declarations
from moldau.core.server.tenants.fields import PLAIN
from moldau.core.server.tenants.scope import TenantScope
from moldau.security.tenants.authorizer import TenantAuthorizer
from tests.conftest import Result
from tests.support.brokers.in_process import InProcessBroker
from tests.support.scale import only_in_prove
from tests.support.tenants import Site, tenant_broker, tenant_cluster
from tests.support.wire import batches
from tests.tenants.messages import BY_NAME, UnknownField, build
from tests.tenants.parties import SETTINGS, Failed, Leak
from tests.tenants.samples import SAMPLES
from tests.tenants.sweep import TENANTS, Changed, Distinguishable, World

Start = Callable[..., AbstractContextManager[Site]]
DEPTHS = [pytest.param(False, marks=pytest.mark.slow), pytest.param(True, marks=pytest.mark.prove)]


@contextmanager
def populated(directory: Path, start: Start = tenant_broker) -> Iterator[World]:
    with start(directory, SETTINGS, TENANTS) as site, closing(World(site)) as world:
        world.populate()
        yield world
        if isinstance(site.server, InProcessBroker):
            assert site.server.errors == []


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    """For each test: a planted fault lets requests change what the next test would expect."""
    with populated(tmp_path) as populated_world:
        yield populated_world


@pytest.mark.slow
def test_every_served_api_has_a_sample_and_a_mapping_for_every_field(world: World) -> None:
    assert world.served.keys() == SAMPLES.keys()
    mappings = {each.api.name: each for each in declarations.declared().values()}
    assert world.served.keys() - mappings.keys() == set()
    assert [path for each in mappings.values() for path in each.undeclared] == []


def test_a_new_field_needs_a_value() -> None:
    @message("request", 9999, "0")
    class NewRequest:
        topic: str = string(entity="topicName")
        owner: str = string()

    with pytest.raises(UnknownField, match="owner of NewRequest"):
        build(NewRequest, 0, {"topicName": "orders"})


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("thorough", DEPTHS)
@pytest.mark.parametrize("start", [tenant_broker, *only_in_prove(tenant_cluster)])
def test_tenants_are_isolated_in_every_api_and_version(
    start: Start, tmp_path: Path, result: Result, *, thorough: bool
) -> None:
    with populated(tmp_path, start) as world:
        stored_names = ["crimson.orders", "cobalt.orders", "cobalt.sapphire", "ivory"]
        world.root.do("Metadata", 12, topics=None, shows=stored_names)
        apis = world.served
        if start is tenant_cluster and not thorough:  # every change is a round of the quorum
            apis = {api: versions[-1:] for api, versions in apis.items()}
        elif not thorough:  # the oldest and the newest version
            apis = {api: versions[:: max(1, len(versions) - 1)] for api, versions in apis.items()}
        world.sweep(apis, thorough=thorough)
        result(
            apis=len(apis), versions=sum(map(len, apis.values())), requests=sum(each.requests for each in world.clients)
        )


@pytest.fixture
def plant(world: World, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., None]]:
    """Replaces an attribute, or with a string for `target` unmaps a field: `plant("Metadata", "request", PATH)`."""
    server = world.root.site.server
    assert isinstance(server, InProcessBroker)

    def forget_endpoints() -> None:
        declarations.mappers.cache_clear()
        server.on_loop(server.broker.handling.tenant_tables._forget_endpoints)

    def change(target: Any, name: str, value: Any) -> None:
        if isinstance(target, str):
            key = BY_NAME[target].key
            mapping = declarations.declared()[key]
            assert value in getattr(mapping, name)
            kinds: dict[str, Any] = {name: {**getattr(mapping, name), value: PLAIN}}
            monkeypatch.setitem(declarations._DECLARED, key, replace(mapping, **kinds))
        else:
            monkeypatch.setattr(target, name, value)
        forget_endpoints()

    yield change
    monkeypatch.undo()
    forget_endpoints()


@pytest.mark.prove
@pytest.mark.parametrize(
    ("api", "side", "path", "finding"),
    [
        ("OffsetForLeaderEpoch", "request", "topics.topic", Failed),
        ("DescribeGroups", "request", "groups", Failed),
        ("DescribeUserScramCredentials", "request", "users.name", Failed),
        ("ListGroups", "response", "groups.group_id", Leak),
        ("DescribeLogDirs", "response", "results.topics.name", Leak),
        ("CreateTopics", "response", "topics.error_message", Leak),
    ],
)
def test_a_missing_mapping_is_found(
    world: World, plant: Callable[..., None], api: str, side: str, path: str, finding: type[AssertionError]
) -> None:
    plant(api, side, path)
    with pytest.raises(finding, match=api):
        world.own_requests(world.first, api, world.served[api][-1])


@pytest.mark.prove
@pytest.mark.parametrize("api", ["Metadata", "Produce", "OffsetCommit", "DeleteTopics"])
def test_a_missing_check_of_topic_ids_is_found(world: World, plant: Callable[..., None], api: str) -> None:
    """The authorizer still denies the topic, but that tells the tenant that it exists."""
    plant(TenantScope, "is_foreign", lambda _scope, _id: False)
    with pytest.raises(Distinguishable, match="topic_id"):
        world.foreign_requests(api, world.served[api][-1], thorough=False)


@pytest.mark.prove
def test_a_share_session_that_reveals_topic_ids_is_found(world: World, plant: Callable[..., None]) -> None:
    plant(share_requests, "denial_of", lambda _ctx, _id: ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    for api in ("ShareFetch", "ShareAcknowledge"):
        with pytest.raises(Distinguishable, match="topic_id"):
            world.foreign_requests(api, world.served[api][-1], thorough=False)


@pytest.mark.prove
def test_a_change_to_another_tenant_is_found(world: World, plant: Callable[..., None]) -> None:
    plant(TenantScope, "is_foreign", lambda _scope, _id: False)
    plant(TenantAuthorizer, "allows", lambda *_: True)
    topic_id = world.second.topic_ids["orders"]
    with pytest.raises(Changed, match=r"cobalt\.orders"), world.only_changing(world.first):
        world.first.do("Produce", 13, topic_id=topic_id, transactional_id=None, acks=-1, records=batches.build([b"x"]))


@pytest.mark.prove
def test_a_cache_key_without_the_tenant_is_found(world: World, plant: Callable[..., None]) -> None:
    get = ResponseCache.get
    put = ResponseCache.put
    plant(ResponseCache, "get", lambda cache, image, authorizer, key: get(cache, image, authorizer, key[2:]))
    plant(ResponseCache, "put", lambda cache, key, answer, **more: put(cache, key[2:], answer, **more))
    with pytest.raises(Leak, match="Metadata"):
        world.own_requests(world.first, "Metadata", 12)
