"""What a tenant's administrator sees of groups, ACLs, users, quotas, configs and tokens."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from moldau.client.admin import acls, tenants, users
from moldau.client.groups.group_admin import CLASSIC, describe_group
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.config.quota_config import QuotaConfig
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.protocol import codec
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages import alter_client_quotas as quotas
from moldau.core.protocol.messages import incremental_alter_configs as alter
from moldau.core.protocol.messages import offset_commit as commit
from moldau.core.protocol.messages.consumer_group_describe import ConsumerGroupDescribeRequest
from moldau.core.protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from moldau.core.protocol.messages.consumer_protocol import (
    AssignedPartitions,
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
)
from moldau.core.protocol.messages.create_delegation_token import CreatableRenewers, CreateDelegationTokenRequest
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from moldau.core.protocol.messages.delete_groups import DeleteGroupsRequest
from moldau.core.protocol.messages.describe_client_quotas import ComponentData, DescribeClientQuotasRequest
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from moldau.core.protocol.messages.describe_delegation_token import DescribeDelegationTokenRequest
from moldau.core.protocol.messages.describe_groups import DescribeGroupsRequest
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from moldau.core.protocol.messages.heartbeat import HeartbeatRequest
from moldau.core.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from moldau.core.protocol.messages.leave_group import LeaveGroupRequest
from moldau.core.protocol.messages.list_config_resources import ListConfigResourcesRequest
from moldau.core.protocol.messages.list_groups import ListGroupsRequest
from moldau.core.protocol.messages.offset_delete import OffsetDeleteRequest
from moldau.core.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup
from moldau.core.protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment
from moldau.core.protocol.schema import schema_of
from moldau.core.server.quotas.client_quotas import ClientQuotaManager
from moldau.security.acl import AclBinding, AclFilter, AclOperation, AclPermissionType, AclResourceType, PatternType
from moldau.security.tenants.settings import ID, TENANT_RESOURCE
from moldau.security.tenants.tenant import Tenant
from tests.support.security.sasl_logins import SHA256
from tests.support.tenants import Site, tenant_broker, tenant_cluster
from tests.support.waiting import wait_until

RED = "red/admin"
BLUE = "blue/admin"
ROOT = "root"
DENIED = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
RATE = "producer_byte_rate"


class Admins:
    """One connection for each user."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.wires = {user: site.wire(user) for user in (RED, BLUE, ROOT)}
        self.ids: dict[str, bytes] = {}

    def __call__(self, user: str, request: Any, version: int) -> Any:
        return self.wires[user].call(request, APIS[schema_of(type(request)).key].response, version)


@pytest.fixture(scope="module")
def ask(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Admins]:
    settings = {
        "group.initial.rebalance.delay.ms": "0",
        "group.consumer.assignment.interval.ms": "0",
        "offsets.topic.num.partitions": "1",
    }
    with tenant_broker(tmp_path_factory.mktemp("tenants"), settings) as site:
        ask = Admins(site)
        for user in (RED, BLUE):
            ask.ids[user] = ask(user, CreateTopicsRequest([CreatableTopic("t", 1, 1)], 30_000), 7).topics[0].topic_id
        wait_until(lambda: not ask(RED, FindCoordinatorRequest("g"), 3).error_code, "a coordinator")
        wait_until(lambda: not ask(RED, OffsetFetchRequest("g", None), 7).error_code, "loaded groups")
        yield ask
        for wire in ask.wires.values():
            wire.close()


def committed(ask: Admins, user: str, group: str, topic: str | bytes, offset: int) -> int:
    row = commit.OffsetCommitRequestTopic(partitions=[commit.OffsetCommitRequestPartition(0, offset)])
    setattr(row, "name" if isinstance(topic, str) else "topic_id", topic)
    answer = ask(user, commit.OffsetCommitRequest(group, topics=[row]), 9 if isinstance(topic, str) else 10)
    return int(answer.topics[0].partitions[0].error_code)


def offsets(ask: Admins, user: str, group: str, version: int = 9) -> dict[str | bytes, int]:
    answer = ask(user, OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group, topics=None)]), version)
    return {each.name or each.topic_id: each.partitions[0].committed_offset for each in answer.groups[0].topics}


@pytest.mark.parametrize("group", ["g", ""])
def test_groups_of_the_same_name_have_their_own_offsets(ask: Admins, group: str) -> None:
    assert committed(ask, RED, group, "t", 1) == committed(ask, BLUE, group, ask.ids[BLUE], 2) == ErrorCode.NONE
    assert committed(ask, BLUE, group, ask.ids[RED], 3) == ErrorCode.UNKNOWN_TOPIC_ID
    assert offsets(ask, RED, group) == {"t": 1}
    assert offsets(ask, BLUE, group, 10) == {ask.ids[BLUE]: 2}
    assert offsets(ask, ROOT, f"red.{group}") == {"red.t": 1}
    (deleted,) = ask(RED, DeleteGroupsRequest([group]), 2).results
    assert (deleted.group_id, deleted.error_code) == (group, ErrorCode.NONE)
    assert group not in [each.group_id for each in ask(RED, ListGroupsRequest(), 5).groups]
    assert group in [each.group_id for each in ask(BLUE, ListGroupsRequest(), 5).groups]


def test_a_shared_topic_is_in_a_group_only_while_it_is_shared(ask: Admins) -> None:
    def beat(**fields: Any) -> Any:
        return ask(BLUE, ConsumerGroupHeartbeatRequest("readers", "m", **fields), 1)

    def described() -> Any:
        return ask(BLUE, ConsumerGroupDescribeRequest(["readers"]), 1).groups[0].members[0]

    tenants.share_topic(ask.site.root, "red", "t", "blue", "sales")
    assert committed(ask, BLUE, "readers", "sales", 5) == ErrorCode.NONE
    assert offsets(ask, BLUE, "readers") == {"sales": 5}
    joined = beat(rebalance_timeout_ms=60_000, subscribed_topic_names=["sales"], topic_partitions=[])
    assert [each.topic_id for each in joined.assignment.topic_partitions] == [ask.ids[RED]]
    assert [each.topic_name for each in described().assignment.topic_partitions] == ["sales"]
    assert "red" not in repr(ask(BLUE, DescribeConfigsRequest([DescribeConfigsResource(TENANT_RESOURCE, "blue")]), 4))

    tenants.unshare_topic(ask.site.root, "red", "t", "blue")
    assert offsets(ask, BLUE, "readers") == offsets(ask, BLUE, "readers", 10) == {}
    assert (described().subscribed_topic_names, described().assignment.topic_partitions) == (["sales"], [])
    assert beat(member_epoch=joined.member_epoch).assignment.topic_partitions == []


def test_a_classic_assignment_has_the_readers_topic_names(ask: Admins) -> None:
    def assigned(user: str, group: str) -> list[str]:
        (member,) = describe_group(ask.site.connection(user), group, CLASSIC).members
        return [topic for topic, _ in member.assignment]

    assignment = ConsumerProtocolAssignment([AssignedPartitions("sales", [0]), AssignedPartitions("t", [0])])
    data = b"\0\0" + codec.encoder(ConsumerProtocolAssignment, 0)(assignment)
    protocols = [JoinGroupRequestProtocol("range", b"")]
    joined = ask(BLUE, JoinGroupRequest("billing", 60_000, 60_000, protocol_type="consumer", protocols=protocols), 3)
    assignments = [SyncGroupRequestAssignment(joined.member_id, data)]
    ask(BLUE, SyncGroupRequest("billing", joined.generation_id, joined.member_id, assignments=assignments), 3)
    tenants.share_topic(ask.site.root, "red", "t", "blue", "sales")
    try:
        assert assigned(ROOT, "blue.billing") == ["blue.t", "red.t"]
        assert assigned(BLUE, "billing") == ["sales", "t"]
    finally:
        tenants.unshare_topic(ask.site.root, "red", "t", "blue")


def test_a_classic_members_bytes_come_back_unchanged(ask: Admins) -> None:
    said = b"\0\0" + codec.encoder(ConsumerProtocolSubscription, 0)(ConsumerProtocolSubscription(["t"]))
    protocols = [JoinGroupRequestProtocol("range", said)]
    joined = ask(RED, JoinGroupRequest("classic", 60_000, 60_000, protocol_type="consumer", protocols=protocols), 3)
    assert joined.members[0].metadata == said
    assert not ask(RED, SyncGroupRequest("classic", joined.generation_id, joined.member_id), 3).error_code
    assert ask(RED, DescribeGroupsRequest(["classic"]), 6).groups[0].members[0].member_metadata == said
    for name in ("classic", "", "a blue.b"):
        assert ask(BLUE, DescribeGroupsRequest([name + " "]), 6).groups[0].error_message == f"Group {name}  not found."


@pytest.mark.parametrize(
    "asked",
    [
        JoinGroupRequest(member_id="m"),
        SyncGroupRequest(protocol_type="consumer", protocol_name="range"),
        HeartbeatRequest(),
        LeaveGroupRequest(),
        OffsetDeleteRequest(),
        ConsumerGroupDescribeRequest(["nobody", ""]),
        ConsumerGroupHeartbeatRequest(" ", "m"),
        ConsumerGroupHeartbeatRequest("r", "m", 0, None, None, 1, None, "red.(", None, []),
    ],
    ids=lambda request: type(request).__name__,
)
def test_invalid_group_requests_fail_as_they_do_without_a_tenant(ask: Admins, asked: Any) -> None:
    for version in range(10):
        if schema_of(type(asked)).versions.covers(version) and (version or not hasattr(asked, "rack_id")):
            assert ask(RED, asked, version) == ask(ROOT, asked, version)


def allow(resource: int, name: str, principal: str, pattern: int = PatternType.LITERAL) -> AclBinding:
    return AclBinding(resource, name, pattern, principal, "*", AclOperation.ALL, AclPermissionType.ALLOW)


def check_acls(site: Site) -> None:
    red = site.connection(RED)
    blue = site.connection(BLUE)
    topic = AclResourceType.TOPIC
    cluster = AclResourceType.CLUSTER
    user = AclResourceType.USER
    operators = [allow(topic, "red.t", "User:ops"), allow(topic, "*", "User:red/alice")]
    own = [allow(topic, "*", "User:*"), allow(cluster, "kafka-cluster", "User:a"), allow(user, "User:b", "Group:c")]
    acls.create_acls(site.root, operators)
    acls.create_acls(blue, own)
    with pytest.raises(KafkaError, match="must be User:NAME"):
        acls.create_acls(red, [allow(user, "U", "User:a", PatternType.PREFIXED), *own])
    wait_until(lambda: acls.acls(red) == sorted(own), "the ACLs are there")
    wait_until(
        lambda: allow(topic, "red.", "User:red/*", PatternType.PREFIXED) in acls.acls(site.root),
        "the wildcard is a prefix",
    )
    assert acls.delete_acls(red, [AclFilter(topic, "t", PatternType.MATCH)]) == 1
    assert acls.delete_acls(red, [AclFilter()]) == 2
    assert acls.delete_acls(blue, [AclFilter()]) == 3
    wait_until(lambda: acls.acls(site.root) == sorted(operators), "the operator's are left")


def test_acls_are_the_tenants_own(ask: Admins) -> None:
    check_acls(ask.site)


@pytest.mark.slow
def test_acl_filters_are_confined_when_they_are_forwarded(tmp_path: Path) -> None:
    with tenant_cluster(tmp_path, threads=True) as site:
        for listener in site.listeners:
            site.bootstrap = listener.bootstrap
            check_acls(site)


def test_users_are_the_tenants_own(ask: Admins) -> None:
    red = ask.site.connection(RED)
    blue = ask.site.connection(BLUE)
    users.set_password(red, "alice", "secret", [SHA256])
    ask.site.wire("red/alice").close()
    assert [each.name for each in users.users(red)] == ["admin", "alice"]
    assert [each.name for each in users.users(blue)] == ["admin"]
    with pytest.raises(KafkaError, match="does not exist"):
        users.delete_user(blue, "red/alice", [SHA256])
    with pytest.raises(KafkaError, match="must not be empty"):
        users.set_password(red, "", "secret", [SHA256])


def test_quotas_read_back_and_apply_only_to_the_tenant(ask: Admins) -> None:
    def described(user: str, *components: ComponentData, strict: bool = False) -> dict[Any, float]:
        entries = ask(user, DescribeClientQuotasRequest(list(components), strict), 1).entries
        return {
            frozenset((p.entity_type, p.entity_name) for p in each.entity): each.values[0].value for each in entries
        }

    valid: list[dict[str, str | None]] = [{"user": "a"}, {"user": None, "client-id": "x"}, {"client-id": None}]
    invalid: list[dict[str, str | None]] = [{"ip": None}, {"user": "<any>"}, {"user": ""}, {}, {"other": "x"}]
    entities = [[quotas.AlterEntityData(*part) for part in each.items()] for each in valid + invalid]
    entries = [quotas.AlterEntryData(each, [quotas.OpData(RATE, 1e9 + at)]) for at, each in enumerate(entities)]
    results = ask(RED, quotas.AlterClientQuotasRequest(entries), 1).entries
    assert [{p.entity_type: p.entity_name for p in each.entity} for each in results] == valid + invalid
    assert [each.error_code for each in results] == [0, 0, 0, DENIED] + [ErrorCode.INVALID_REQUEST] * 4
    assert described(RED) == {frozenset(each.items()): 1e9 + at for at, each in enumerate(valid)}
    assert list(described(RED, ComponentData("client-id", 1, None), strict=True).values()) == [1e9 + 2]
    assert described(BLUE) == {}

    manager = ClientQuotaManager(QuotaConfig())
    manager.tenants = lambda: {name: Tenant(name=name) for name in ("red", "blue")}
    stored = {entity: {RATE: rate} for entity, rate in described(ROOT).items()}
    manager.update({**stored, frozenset({("client-id", None)}): {RATE: 5.0}})
    clients = [("red/a", "x"), ("red/b", "x"), ("red/b", "y"), ("blue/a", "y"), ("plain", "y")]
    limits = [limit for client in clients if (limit := manager.limit(RATE, *client))]
    assert [rate for rate, _ in limits] == [1e9, 1e9 + 1, 1e9 + 2, 5, 5]
    assert len({meter for _, meter in limits}) == len(clients)


def test_a_tenant_alters_only_topics_and_groups_and_sees_little_else(ask: Admins) -> None:
    resources = [
        (ResourceType.BROKER_LOGGER, "1", "root", "DEBUG"),
        (ResourceType.TOPIC, "t", "retention.ms", "123456"),
        (ResourceType.BROKER, "1", "log.retention.ms", "1"),
        (ResourceType.GROUP, "g", "consumer.session.timeout.ms", "50000"),
        (ResourceType.CLIENT_METRICS, "all", "interval.ms", "1000"),
        (TENANT_RESOURCE, "red", "max.partitions", "9"),
        (TENANT_RESOURCE, "blue", "max.partitions", "9"),
    ]
    changes = [
        alter.AlterConfigsResource(*each[:2], [alter.AlterableConfig(each[2], 0, each[3])]) for each in resources
    ]
    altered = ask(RED, alter.IncrementalAlterConfigsRequest(changes), 1).responses
    assert [each.error_code for each in altered] == [DENIED, 0, DENIED, 0, DENIED, DENIED, DENIED]
    asked = DescribeConfigsRequest([DescribeConfigsResource(*each[:2], None) for each in resources], True)
    results = ask(RED, asked, 4).results
    assert [each.resource_name for each in results] == [each[1] for each in resources]
    assert [each.error_code for each in results] == [DENIED, 0, 0, 0, DENIED, 0, DENIED]
    values = [{config.name: config.value for config in each.configs} for each in results]
    assert (values[1]["retention.ms"], values[3]["consumer.session.timeout.ms"]) == ("123456", "50000")
    assert "123456" not in repr(ask(BLUE, asked, 4))
    assert values[2]["super.users"] == "User:admin"
    assert {"message.max.bytes", "log.dirs", "listeners"} & values[2].keys() == {"message.max.bytes"}
    assert all(config.read_only for config in results[2].configs)
    for user, names in ((RED, ["1", "g", "t"]), (BLUE, ["1", "t"])):
        assert (
            sorted(each.resource_name for each in ask(user, ListConfigResourcesRequest(), 1).config_resources) == names
        )
    listed = ask(RED, ListConfigResourcesRequest([TENANT_RESOURCE]), 1).config_resources
    assert [each.resource_name for each in listed] == ["red"]


def test_a_user_without_rights_reads_only_the_id_of_its_own_tenant(ask: Admins, request) -> None:
    ask.site.add_user("blue/guest")
    request.addfinalizer(lambda: users.delete_user(ask.site.root, "blue/guest", [SHA256]))
    asked = [("blue", [ID]), ("blue", None), ("blue", [ID, "admins"]), ("red", [ID])]
    with ask.site.wire("blue/guest") as wire:
        requests = [DescribeConfigsRequest([DescribeConfigsResource(TENANT_RESOURCE, *row)]) for row in asked]
        results = [wire.call(request, DescribeConfigsResponse, 4).results[0] for request in requests]
    with BrokerPool(ask.site.connection("blue/guest")) as brokers:
        assert [config.value for config in results[0].configs] == [brokers.metadata().cluster_id]
    assert [result.error_code for result in results] == [0, DENIED, DENIED, DENIED]


def test_tokens_stay_inside_the_tenant(ask: Admins) -> None:
    def described(user: str) -> list[tuple[str, str, list[str]]]:
        return sorted(
            (each.principal_name, each.token_requester_principal_name, [one.principal_name for one in each.renewers])
            for each in ask(user, DescribeDelegationTokenRequest(None), 3).tokens
        )

    made = ask(RED, CreateDelegationTokenRequest("User", "app", [CreatableRenewers("User", "blue/admin")]), 3)
    assert (made.error_code, made.principal_name, made.token_requester_principal_name) == (0, "app", "admin")
    assert ask(RED, CreateDelegationTokenRequest(), 1).principal_name == "admin"
    ask(ROOT, CreateDelegationTokenRequest("User", "red/job", [CreatableRenewers("User", "root")]), 3)
    assert described(RED) == [("admin", "admin", []), ("app", "admin", ["blue/admin"]), ("job", "", [])]
    assert described(BLUE) == []
    assert ("red/app", "red/admin", ["red/blue/admin"]) in described(ROOT)
    invalid = CreateDelegationTokenRequest(renewers=[CreatableRenewers("User:a", "b")])
    assert ask(RED, invalid, 3).error_code == ErrorCode.INVALID_PRINCIPAL_TYPE
