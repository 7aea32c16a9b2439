"""The same entries and the same requests on Apache Kafka's StandardAuthorizer and here: the same answers.

Who asks differs by address; nobody has to prove who they are. Entries and questions come from a seed.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages import create_acls, delete_acls, describe_acls
from moldau.core.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlterEntityData,
    AlterEntryData,
    OpData,
)
from moldau.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from moldau.core.protocol.messages.create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
)
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState
from moldau.core.protocol.messages.describe_client_quotas import (
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
)
from moldau.core.protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from moldau.core.protocol.messages.describe_groups import DescribeGroupsRequest, DescribeGroupsResponse
from moldau.core.protocol.messages.describe_log_dirs import DescribeLogDirsRequest, DescribeLogDirsResponse
from moldau.core.protocol.messages.describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
)
from moldau.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from moldau.core.protocol.messages.list_config_resources import ListConfigResourcesRequest, ListConfigResourcesResponse
from moldau.core.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
)
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from moldau.security.acl import CLUSTER_NAME, AclBinding, AclOperation, AclPermissionType, AclResourceType, PatternType
from tests.support import requirements
from tests.support.brokers.in_process import InProcessBroker
from tests.support.peer import ApacheKafka, run_tool
from tests.support.scale import amount
from tests.support.security.acl_model import operations
from tests.support.security.authorized_broker import ME, SETTINGS, allow
from tests.support.waiting import wait_until
from tests.support.wire.batches import build
from tests.support.wire.connection import Wire

pytestmark = pytest.mark.external

TOPICS = ["a", "ab", "abc", "b"]
OPERATIONS = [*AclOperation][2:15]
ANONYMOUS = "User:ANONYMOUS"
QUICK = {**SETTINGS, "moldau.durability": "page-cache"}


class Pair:
    """Both brokers, ours first, each with a connection of who administers it."""

    def __init__(self, places: list[tuple[str, int]]) -> None:
        self.places = places
        self.admins = [Wire(*place) for place in places]

    def close(self) -> None:
        for wire in self.admins:
            wire.close()


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    requirements.need_peer()
    theirs = ApacheKafka(Path(tmp_path_factory.mktemp("kafka")), SETTINGS)
    with theirs, InProcessBroker(tmp_path_factory.mktemp("moldau"), QUICK) as ours:
        both = Pair([(ours.host, ours.port), (theirs.host, theirs.port)])
        for admin in both.admins:
            made = admin.call(
                CreateTopicsRequest([CreatableTopic(name, 1, 1) for name in TOPICS]), CreateTopicsResponse, 7
            )
            assert [row.error_code for row in made.topics] == [0] * len(TOPICS)
            allow(admin, ME, AclResourceType.CLUSTER, "kafka-cluster", AclOperation.ALL)
            wait_for_acls(admin, 1)
        yield both
        both.close()


def entry(seed: random.Random, host: str) -> AclBinding:
    """One that counts for somebody who comes from `host`, or for everybody."""
    kind = seed.choice(
        [
            AclResourceType.TOPIC,
            AclResourceType.TOPIC,
            AclResourceType.GROUP,
            AclResourceType.CLUSTER,
            AclResourceType.TRANSACTIONAL_ID,
        ]
    )
    cluster = kind == AclResourceType.CLUSTER
    return AclBinding(
        resource=kind,
        name=CLUSTER_NAME if cluster else seed.choice([*TOPICS, "*"]),
        pattern=PatternType.LITERAL if cluster else seed.choice([PatternType.LITERAL, PatternType.PREFIXED]),
        principal=seed.choice(["User:*", ANONYMOUS, ANONYMOUS, "User:bob"]),
        host=host if cluster or seed.random() < 0.99 else "*",
        operation=seed.choice(OPERATIONS),
        permission=seed.choice([AclPermissionType.ALLOW, AclPermissionType.ALLOW, AclPermissionType.DENY]),
    )


def wait_for_acls(admin: Wire, count: int) -> None:
    """Kafka answers before its authorizer has seen the change."""
    listing = describe_acls.DescribeAclsRequest(1, None, 1, None, None, 1, 1)

    def acl_count() -> int:
        return sum(len(row.acls) for row in admin.call(listing, describe_acls.DescribeAclsResponse, 3).resources)

    wait_until(lambda: acl_count() == count, state=acl_count)


def metadata(wire: Wire) -> Any:
    names = [MetadataRequestTopic(bytes(16), name) for name in [*TOPICS, "none"]]
    request = MetadataRequest(names, allow_auto_topic_creation=False, include_topic_authorized_operations=True)
    answer = wire.call(request, MetadataResponse, 9)
    asked = sorted((row.name, row.error_code, row.topic_authorized_operations) for row in answer.topics)
    return asked, sorted(row.name or "" for row in wire.call(MetadataRequest(None), MetadataResponse, 9).topics)


def bits(told: Any) -> list[int]:
    """What `metadata` says that may be done with each topic, where it may be described."""
    found = {name: operations for name, _, operations in told[0]}
    return [max(0, found[name]) for name in TOPICS]


def produce_to_each_topic(wire: Wire) -> Any:
    rows = [TopicProduceData(name, partition_data=[PartitionProduceData(0, build([b"v"]))]) for name in TOPICS]
    answer = wire.call(ProduceRequest(None, -1, 5000, rows), ProduceResponse, 9)
    return sorted((row.name, row.partition_responses[0].error_code) for row in answer.responses)


def settings(wire: Wire) -> Any:
    asked = [DescribeConfigsResource(2, name, []) for name in TOPICS] + [DescribeConfigsResource(4, "1", [])]
    answer = wire.call(DescribeConfigsRequest(asked), DescribeConfigsResponse, 4)
    return sorted((row.resource_name, row.error_code, row.error_message or "") for row in answer.results)


def producer_ids(wire: Wire) -> Any:
    def error_code() -> int:
        return wire.call(InitProducerIdRequest(None), InitProducerIdResponse, 4).error_code

    wait_until(lambda: error_code() != ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, "Kafka has its first block of ids")
    return error_code()


def cluster(wire: Wire) -> Any:
    answer = wire.call(DescribeClusterRequest(True), DescribeClusterResponse, 1)
    return answer.cluster_authorized_operations


def creation(wire: Wire) -> Any:
    request = CreateTopicsRequest([CreatableTopic(name, 1, 1) for name in ("abx", "c")], 5000, True)
    answer = wire.call(request, CreateTopicsResponse, 7)
    return sorted(
        (row.name, row.error_code, row.error_message, row.topic_config_error_code, row.num_partitions)
        for row in answer.topics
    )


def groups(wire: Wire) -> Any:
    answer = wire.call(DescribeGroupsRequest(TOPICS, True), DescribeGroupsResponse, 5)
    return sorted((row.group_id, row.error_code == 30) for row in answer.groups)


def deletion(wire: Wire) -> Any:
    request = DeleteTopicsRequest([DeleteTopicState(name) for name in ("abx", "c")], timeout_ms=5000)
    answer = wire.call(request, DeleteTopicsResponse, 6)
    return sorted((row.name, row.error_code, row.error_code == 29 and row.error_message) for row in answer.responses)


def growth(wire: Wire) -> Any:
    request = CreatePartitionsRequest([CreatePartitionsTopic(name, 2, None) for name in TOPICS], 5000, True)
    answer = wire.call(request, CreatePartitionsResponse, 3)
    return sorted((row.name, row.error_code, row.error_message) for row in answer.results)


def administration(wire: Wire) -> Any:
    """Who may look at the cluster and change it."""
    asked: list[tuple[Any, type[Any], int]] = [
        (describe_acls.DescribeAclsRequest(1, None, 1, None, None, 1, 1), describe_acls.DescribeAclsResponse, 3),
        (DescribeClientQuotasRequest(), DescribeClientQuotasResponse, 1),
        (DescribeUserScramCredentialsRequest(), DescribeUserScramCredentialsResponse, 0),
        (ListPartitionReassignmentsRequest(topics=[]), ListPartitionReassignmentsResponse, 0),
        (ListConfigResourcesRequest(), ListConfigResourcesResponse, 1),
        (DescribeLogDirsRequest(topics=[]), DescribeLogDirsResponse, 4),
    ]
    return [wire.call(*each).error_code for each in asked]


QUESTIONS: list[Callable[[Wire], Any]] = [
    administration,
    produce_to_each_topic,
    settings,
    producer_ids,
    cluster,
    creation,
    deletion,
    growth,
    groups,
]


def relevant(entries: list[AclBinding], host: str) -> list[AclBinding]:
    """The entries of topics that count for an address, and one for each resource, which shows that it has some."""
    topics = [acl for acl in entries if acl.resource == AclResourceType.TOPIC]
    one_each = {(acl.name, acl.pattern): acl for acl in topics}
    return [*one_each.values(), *(acl for acl in topics if acl.host in (host, "*"))]


# Few entries, so that some resources have none; then thousands at once, a world of its own for each address.
SPARSE = [(2, 3)] * 10
ASKED = 5  # questions to each address, besides `metadata`
DENSE = [(120, 20)] * amount("acl_worlds", test=1, prove=50)


@pytest.mark.parametrize("worlds", [SPARSE, DENSE], ids=["few", "thousands"])
def test_the_same_acls_give_the_same_decisions_as_kafka(pair: Pair, worlds: list[tuple[int, int]]) -> None:
    """Both brokers answer alike, in every decision, error and text; and what may be done is what a short model says."""
    seed = random.Random(6)
    for addresses, each in worlds:
        hosts = [f"127.0.1.{number + 1}" for number in range(addresses)]
        entries = sorted({entry(seed, host) for host in hosts for _ in range(each)})
        for admin in pair.admins:
            answer = admin.call(
                create_acls.CreateAclsRequest([create_acls.AclCreation(*acl) for acl in entries]),
                create_acls.CreateAclsResponse,
                3,
            )
            assert {row.error_code for row in answer.results} == {0}
            wait_for_acls(admin, 1 + len(entries))
        for host in hosts:
            ours, theirs = (Wire(*place, source=host) for place in pair.places)
            with ours, theirs:
                told = metadata(ours)
                assert told == metadata(theirs), (host, entries)
                for question in seed.sample(QUESTIONS, ASKED):
                    assert question(ours) == question(theirs), (question.__name__, host, entries)
                about = relevant(entries, host)
                allowed = [operations(about, ANONYMOUS, host, AclResourceType.TOPIC, name) for name in TOPICS]
                assert bits(told) == [found if found & 1 << AclOperation.DESCRIBE else 0 for found in allowed]
        for admin in pair.admins:
            meant = [delete_acls.DeleteAclsFilter(1, None, 1, None, host, 1, 1) for host in [*hosts, "*"]]
            removed = admin.call(delete_acls.DeleteAclsRequest(meant), delete_acls.DeleteAclsResponse, 3)
            assert sum(len(row.matching_acls) for row in removed.filter_results) == len(entries)
            wait_for_acls(admin, 1)


GOOD = AclBinding(
    AclResourceType.TOPIC,
    name="odd",
    pattern=PatternType.LITERAL,
    principal="User:odd",
    host="*",
    operation=AclOperation.READ,
    permission=AclPermissionType.ALLOW,
)
ANY = 1
MATCH = 2
NOBODY_KNOWS = 99
ODD_ENTRIES: list[dict[str, Any]] = [
    {"resource": NOBODY_KNOWS},
    {"resource": ANY},
    {"resource": AclResourceType.CLUSTER},
    {"name": ""},
    {"pattern": NOBODY_KNOWS},
    {"pattern": ANY},
    {"pattern": MATCH},
    {"principal": "odd"},
    {"operation": NOBODY_KNOWS},
    {"operation": ANY},
    {"permission": NOBODY_KNOWS},
    {"permission": ANY},
]


def test_invalid_acls_and_filters_get_the_same_errors_as_from_kafka(pair: Pair) -> None:
    """Each beside a good one, and some together: who fails alone, and who takes the others along."""
    unnamed = GOOD._replace(name="")
    meant = GOOD._replace(operation=AclOperation.ANY)
    requests = [[GOOD._replace(**odd), GOOD] for odd in ODD_ENTRIES]
    requests.append([unnamed, GOOD, GOOD._replace(principal="odd"), meant])
    requests.append([GOOD._replace(resource=NOBODY_KNOWS, pattern=ANY), GOOD])
    told: list[list[Any]] = []
    for admin in pair.admins:
        told.append([])
        for wanted in requests:
            creation = create_acls.CreateAclsRequest([create_acls.AclCreation(*acl) for acl in wanted])
            made = admin.call(creation, create_acls.CreateAclsResponse, 3).results
            there = made[1].error_code == 0
            wait_for_acls(admin, 1 + there)
            meant_by = [delete_acls.DeleteAclsFilter(*acl) for acl in wanted]
            gone = admin.call(delete_acls.DeleteAclsRequest(meant_by), delete_acls.DeleteAclsResponse, 3).filter_results
            wait_for_acls(admin, 1)
            told[-1].append([(row.error_code, row.error_message) for row in made])
            told[-1].append([(row.error_code, row.error_message, len(row.matching_acls)) for row in gone])
    assert told[0] == told[1]
    codes = {row[0] for rows in told[0] for row in rows}
    assert codes == {ErrorCode.NONE, ErrorCode.INVALID_REQUEST, ErrorCode.UNKNOWN_SERVER_ERROR}


ENTRIES_FILE = """\
allow User:alice read on topic prefixed team-a.
deny User:alice read on topic team-a.secret from 10.0.0.7
allow "User:CN=b, O=x" all on group *
allow User:alice create-tokens on user User:bob
"""


def test_refused_alterations_are_answered_entry_by_entry(pair: Pair) -> None:
    """Credentials and quotas: who may not alter them hears it of each user and of each entity."""
    credentials = AlterUserScramCredentialsRequest(
        [ScramCredentialDeletion("a", 1)], [ScramCredentialUpsertion(name, 1, 4096, b"s", b"p") for name in ("a", "b")]
    )
    limit = OpData("producer_byte_rate", 1e6)
    entities = [AlterEntryData([AlterEntityData("user", name)], [limit]) for name in ("a", "b", "a")]
    told = []
    for place in pair.places:
        with Wire(*place, source="127.0.0.99") as stranger:
            users = stranger.call(credentials, AlterUserScramCredentialsResponse, 0).results
            quotas = stranger.call(AlterClientQuotasRequest(entities), AlterClientQuotasResponse, 1).entries
        told.append((sorted((each.user, each.error_code) for each in users), [each.error_code for each in quotas]))
        told[-1][1].extend(part.entity_name for each in quotas for part in each.entity)
    assert told[0] == told[1]
    assert told[0][0] == [("a", 31), ("b", 31)]


def test_our_own_tool_keeps_entries_on_both(pair: Pair, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "entries"
    file.write_text(ENTRIES_FILE)
    for host, port in pair.places:

        def acl(*arguments: str, at: str = f"{host}:{port}") -> tuple[int, str]:
            code = run(["acl", *arguments, "-b", at])
            return code, capsys.readouterr().out

        first = acl("export")[1].splitlines()
        added = [f"+ {line}" for line in ENTRIES_FILE.splitlines()]
        assert sorted(acl("import", str(file), "--dry-run")[1].splitlines()) == sorted(added)
        assert acl("export")[1].splitlines() == first
        assert acl("import", str(file))[0] == 0
        admin = Wire(host, port)
        wait_for_acls(admin, len(first) + len(added))
        assert sorted(acl("export")[1].splitlines()) == sorted([*first, *ENTRIES_FILE.splitlines()])
        assert acl("import", str(file)) == (0, "")
        assert (
            "an entry allows it: allow User:alice read" in acl("explain", "User:alice", "read", "topic", "team-a.x")[1]
        )
        code, words = acl("explain", "User:alice", "read", "topic", "team-a.secret", "--host", "10.0.0.7")
        assert (code, "deny User:alice" in words) == (Exit.DENIED, True)
        assert acl("delete", "--principal", "User:alice", "--yes")[0] == 0
        assert acl("delete", "--principal", "User:CN=b, O=x", "--yes")[0] == 0
        wait_for_acls(admin, len(first))
        admin.close()


def test_kafkas_own_tool_keeps_entries(tmp_path: Path) -> None:
    requirements.need_peer()
    with InProcessBroker(tmp_path, {**SETTINGS, "super.users": "User:ANONYMOUS"}) as broker:

        def acl(*arguments: str) -> str:
            return run_tool(
                "org.apache.kafka.tools.AclCommand", "--bootstrap-server", f"{broker.host}:{broker.port}", *arguments
            )

        acl("--add", "--allow-principal", "User:alice", "--producer", "--topic", "t")
        listed = acl("--list", "--topic", "t", "--resource-pattern-type", "match")
        assert all(f"User:alice, host=*, operation={each}" in listed for each in ("WRITE", "DESCRIBE", "CREATE"))
        acl("--remove", "--force", "--topic", "t")
        assert "alice" not in acl("--list")
