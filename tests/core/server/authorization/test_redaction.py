"""No byte of an answer, an error or a metric names what its reader may not describe: over every API that is served."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from functools import partial
from random import Random

import pytest

from moldau.core.config.quota_config import QuotaConfig
from moldau.core.metadata.security.client_quotas import PRODUCE
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.codec import encoder
from moldau.core.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
)
from moldau.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialUpsertion,
)
from moldau.core.protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
)
from moldau.core.protocol.messages.consumer_protocol import (
    AssignedPartitions,
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
)
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.describe_groups import DescribeGroupsRequest, DescribeGroupsResponse
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from moldau.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from moldau.core.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from moldau.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from moldau.core.protocol.messages.produce import ProduceRequest
from moldau.core.protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse
from moldau.core.server.dispatch.api_registry import DispatchTable, Handler
from moldau.core.server.guards.redaction import with_redaction
from moldau.core.server.guards.topic_guards import create_topics
from moldau.core.server.quotas.client_quotas import ClientMeters, ClientQuotaManager
from moldau.security.acl import CLUSTER_NAME, AclOperation, AclResourceType, PatternType
from tests.support.brokers.in_process import InProcessBroker
from tests.support.deploy.metrics_scrape import ask, samples
from tests.support.fuzzing.authorization_probe import Asked, Leak, served
from tests.support.scale import amount
from tests.support.security.authorized_broker import ME, SETTINGS, STRANGER, allow, withdraw
from tests.support.wire.connection import Wire
from tests.support.wire.share_member import ShareMember
from tests.support.wire.simple_requests import wait_for_topic

HIDDEN_TOPICS = ["hidden.orders", "hidden.payments"]
HIDDEN = [*HIDDEN_TOPICS, "hidden-group", "hidden-transaction", "hidden-user"]
SHOWN = "shown"
GROUP = "shared-group"  # the stranger may describe it; its member reads a hidden topic
TRANSACTION = "shared-transaction"  # and this: it writes to a hidden topic
# A name that Kafka takes for the same as a hidden one, where metrics are concerned: a refusal might say why.
COLLIDING = "hidden_orders"
NAMES = [
    SHOWN,
    GROUP,
    f"{GROUP}-2",
    f"{GROUP}-3",
    TRANSACTION,
    COLLIDING,
    "own-group",
    "nowhere",
    "*",
    "",
    "1",
    "consumer",
    *HIDDEN[:1],
    HIDDEN[2],
]
LIMITS = {
    "group.min.session.timeout.ms": "1",
    "moldau.metrics.listener": "127.0.0.1:0",
    "group.share.assignment.interval.ms": "0",
}


def member(wire: Wire, group: str, topic: str) -> None:
    """Join as the only member, read `topic`, commit a position."""
    said = b"\0\0" + encoder(ConsumerProtocolSubscription, 0)(ConsumerProtocolSubscription([topic]))
    ask = JoinGroupRequest(
        group, 600_000, 600_000, "", None, "consumer", [JoinGroupRequestProtocol("range", said)], None
    )
    wire.call(FindCoordinatorRequest(group), FindCoordinatorResponse, 3)  # which makes their topic
    joined = wire.call(ask, JoinGroupResponse, 3)
    assert joined.error_code == 0
    given = b"\0\0" + encoder(ConsumerProtocolAssignment, 0)(
        ConsumerProtocolAssignment([AssignedPartitions(topic, [0])])
    )
    assignment = [SyncGroupRequestAssignment(joined.member_id, given)]
    sync = SyncGroupRequest(group, joined.generation_id, joined.member_id, assignments=assignment)
    assert wire.call(sync, SyncGroupResponse, 2).error_code == 0
    rows = [OffsetCommitRequestTopic(topic, partitions=[OffsetCommitRequestPartition(0, 5, committed_metadata="")])]
    commit = OffsetCommitRequest(group, joined.generation_id, joined.member_id, topics=rows)
    answer = wire.call(commit, OffsetCommitResponse, 5)
    assert answer.topics[0].partitions[0].error_code == 0


def new_member(wire: Wire, group: str, topic: str) -> None:
    """Join by the protocol of KIP-848, until partitions are given."""
    beat = ConsumerGroupHeartbeatRequest(group, "m", 0, None, None, 600_000, [topic], topic_partitions=[])
    wire.call(FindCoordinatorRequest(group), FindCoordinatorResponse, 3)
    answer = wire.call(beat, ConsumerGroupHeartbeatResponse, 1)
    assert answer.error_code == 0, answer


def transact(wire: Wire, transaction: str, topic: str) -> None:
    """Begin a transaction that writes to a topic, and leave it open."""
    wire.call(FindCoordinatorRequest(transaction, 1), FindCoordinatorResponse, 3)
    made = wire.call(InitProducerIdRequest(transaction, 600_000), InitProducerIdResponse, 4)
    assert made.error_code == 0
    who = (transaction, made.producer_id, made.producer_epoch)
    asked = AddPartitionsToTxnRequest([], *who, [AddPartitionsToTxnTopic(topic, [0])])
    answer = wire.call(asked, AddPartitionsToTxnResponse, 3)
    assert answer.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code == 0


class Failures(logging.Handler):
    """What the broker's handlers did not expect."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.found: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.found.append(self.format(record))


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    """Full of names that the stranger may not see."""
    failures = Failures()
    logging.getLogger("moldau").addHandler(failures)
    with InProcessBroker(tmp_path_factory.mktemp("redaction"), {**SETTINGS, **LIMITS}) as started:
        with Wire(started.host, started.port) as wire:
            made = [CreatableTopic(name, 1, 1) for name in (*HIDDEN_TOPICS, SHOWN)]
            answer = wire.call(CreateTopicsRequest(made), CreateTopicsResponse, 7)
            assert [row.error_code for row in answer.topics] == [0, 0, 0]
            member(wire, HIDDEN[2], HIDDEN_TOPICS[0])
            member(wire, GROUP, HIDDEN_TOPICS[1])
            new_member(wire, f"{GROUP}-2", HIDDEN_TOPICS[1])
            ShareMember(wire, f"{GROUP}-3", wait_for_topic(wire, HIDDEN_TOPICS[1])).join()
            transact(wire, HIDDEN[3], HIDDEN_TOPICS[0])
            transact(wire, TRANSACTION, HIDDEN_TOPICS[1])
            user = ScramCredentialUpsertion(HIDDEN[4], 1, 4096, b"salt", b"x" * 32)
            wire.call(AlterUserScramCredentialsRequest([], [user]), AlterUserScramCredentialsResponse, 0)
            allow(wire, ME, AclResourceType.CLUSTER, "kafka-cluster", AclOperation.ALL)
            for kind in (
                AclResourceType.TOPIC,
                AclResourceType.GROUP,
                AclResourceType.TRANSACTIONAL_ID,
                AclResourceType.USER,
            ):
                allow(wire, ME, kind, "*", AclOperation.ALL)
            allow(wire, STRANGER, AclResourceType.TOPIC, SHOWN, AclOperation.READ)
            allow(wire, STRANGER, AclResourceType.TOPIC, COLLIDING, AclOperation.CREATE)
            allow(
                wire,
                host=STRANGER,
                resource=AclResourceType.GROUP,
                name=GROUP,
                operation=AclOperation.DESCRIBE,
                pattern=PatternType.PREFIXED,
            )
            allow(wire, STRANGER, AclResourceType.TRANSACTIONAL_ID, TRANSACTION, AclOperation.DESCRIBE)
            allow(
                wire,
                host=STRANGER,
                resource=AclResourceType.GROUP,
                name="own",
                operation=AclOperation.ALL,
                pattern=PatternType.PREFIXED,
            )
        yield started
        assert started.errors == []
    logging.getLogger("moldau").removeHandler(failures)
    assert failures.found == []


def look(broker: InProcessBroker, keys: set[int], rounds: int) -> tuple[Asked, list[Leak]]:
    with Wire(broker.host, broker.port) as wire:
        ids = [topic.topic_id for topic in wire.call(MetadataRequest(None), MetadataResponse, 12).topics]
        apis = [api for api in served(wire) if api.key in keys]
    asked = Asked((broker.host, broker.port), STRANGER, NAMES, [*ids, bytes(16), b"x" * 16])
    return asked, list(asked.leaks(apis, HIDDEN, rounds, Random(6)))


@pytest.mark.slow
def test_no_answer_names_what_its_reader_may_not_see(broker: InProcessBroker) -> None:
    asked, leaks = look(broker, set(APIS), amount("curious_rounds", test=8, prove=500))
    assert leaks == []
    assert asked.answers > 1000


@pytest.mark.slow
@pytest.mark.parametrize("name", ["ListGroups", "CreateTopics"])
def test_names_that_a_guard_misses_are_redacted(broker: InProcessBroker, name: str) -> None:
    """The check itself: a listing without its guard, and the text of a refusal, which no guard looks at."""
    table = broker.broker.handling.table
    (api,) = (api for api in APIS.values() if api.name == name)
    plain = DispatchTable().handler(api.key)
    forgetful = partial(create_topics, plain) if name == "CreateTopics" else plain
    whole = table.handler(api.key)

    def leaks(handler: Handler) -> list[Leak]:
        broker.on_loop(lambda: table.set_handler(api.key, handler))
        return look(broker, {api.key}, 50)[1]

    try:
        assert leaks(forgetful)
        assert leaks(with_redaction(api, forgetful)) == []
    finally:
        broker.on_loop(lambda: table.set_handler(api.key, whole))


def test_member_metadata_is_hidden_without_access_to_its_topics(broker: InProcessBroker) -> None:
    def described(source: str) -> tuple[bytes, bytes]:
        with Wire(broker.host, broker.port, source=source) as wire:
            (group,) = wire.call(DescribeGroupsRequest([GROUP]), DescribeGroupsResponse, 5).groups
        (found,) = group.members
        return found.member_metadata, found.member_assignment

    assert all(HIDDEN_TOPICS[1].encode() in said for said in described(ME))
    assert described(STRANGER) == (b"", b"")


@pytest.mark.slow
def test_metrics_name_what_their_reader_may_see(broker: InProcessBroker) -> None:
    endpoint = broker.broker.listeners.monitoring.endpoint
    assert endpoint is not None
    quotas = ClientQuotaManager(QuotaConfig())
    quotas.update({frozenset({("user", None)}): {PRODUCE: 1.0}})
    clock = broker.broker.listeners.monitoring._services.clock
    ClientMeters(quotas, clock, f"User:{HIDDEN[4]}", "").begin(ProduceRequest(), 100, 0)
    broker.on_loop(lambda: setattr(broker.broker.listeners.monitoring._services, "quotas", quotas))
    page = ask(endpoint.host, endpoint.port, "/metrics").body
    assert not [name for name in HIDDEN if name in page]
    with Wire(broker.host, broker.port) as wire:
        allow(
            wire,
            host="*",
            resource=AclResourceType.TOPIC,
            name="hidden.",
            operation=AclOperation.DESCRIBE,
            pattern=PatternType.PREFIXED,
        )
        allow(
            wire,
            host="*",
            resource=AclResourceType.GROUP,
            name="hidden",
            operation=AclOperation.DESCRIBE,
            pattern=PatternType.PREFIXED,
        )
        labels = samples(broker).labels_of("kafka_consumergroup_lag")
        assert samples(broker).labels_of("kafka_server_quota_byte_rate") == []
        allow(wire, "*", AclResourceType.CLUSTER, CLUSTER_NAME, AclOperation.DESCRIBE)
        users = [each["user"] for each in samples(broker).labels_of("kafka_server_quota_byte_rate")]
        withdraw(wire, "*")  # other tests go on with the stranger
    broker.on_loop(lambda: setattr(broker.broker.listeners.monitoring._services, "quotas", None))
    assert users == [HIDDEN[4]]
    assert {"consumergroup": HIDDEN[2], "topic": HIDDEN_TOPICS[0], "partition": "0"} in labels
