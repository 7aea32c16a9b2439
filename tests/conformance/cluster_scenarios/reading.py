"""What the replicas of a partition answer to clients: who leads it, who follows, and who has nothing of it.

Beside it what a partition answers while too few replicas are in sync.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from moldau.core.protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopic,
)
from moldau.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from moldau.core.protocol.messages.describe_log_dirs import DescribeLogDirsRequest, DescribeLogDirsResponse
from moldau.core.protocol.messages.describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    TopicRequest,
)
from moldau.core.protocol.messages.fetch import FetchRequest, FetchResponse, FetchTopic
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from moldau.core.protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from tests.conformance.asking import Topic, part
from tests.conformance.clustered import ClusterAsk, clustered, row
from tests.conformance.forge import Sender, several

FOLLOWER = 2
STRANGER = 3


def offsets(ask: ClusterAsk, topic: Topic, node: int, *timestamps: int, version: int = 11) -> None:
    for timestamp in timestamps:
        asked = [ListOffsetsTopic(topic.name, [ListOffsetsPartition(0, -1, timestamp)])]
        request = ListOffsetsRequest(-1, 0, asked, timeout_ms=30_000)
        ask.call(
            request,
            ListOffsetsResponse,
            version,
            wire=ask.node(node),
            label=f"{node}, {'a time' if timestamp > 0 else timestamp}",
        )


def send(ask: ClusterAsk, topic: Topic, node: int, *, acks: int = -1, version: int = 12, count: int = 1) -> Any:
    data = TopicProduceData(topic.name, topic.id, [PartitionProduceData(0, several(count, ask.now))])
    request = ProduceRequest(None, acks, 30_000, [data])
    return ask.call(request, ProduceResponse, version, wire=ask.node(node))


def fetch(ask: ClusterAsk, topic: Topic, node: int, *, version: int = 17, **more: Any) -> Any:
    request = FetchRequest(topics=[FetchTopic(topic.name, topic.id, [part()])], max_wait_ms=0, min_bytes=1, **more)
    return ask.call(request, FetchResponse, version, wire=ask.node(node))


def trim(ask: ClusterAsk, topic: Topic, node: int) -> None:
    request = DeleteRecordsRequest([DeleteRecordsTopic(topic.name, [DeleteRecordsPartition(0, 1)])], 30_000)
    ask.call(request, DeleteRecordsResponse, 2, wire=ask.node(node))


def epochs(ask: ClusterAsk, topic: Topic, node: int) -> None:
    request = OffsetForLeaderEpochRequest(-1, [OffsetForLeaderTopic(topic.name, [OffsetForLeaderPartition(0, -1, 0)])])
    ask.call(request, OffsetForLeaderEpochResponse, 4, wire=ask.node(node))


def producers(ask: ClusterAsk, topic: Topic, node: int) -> None:
    request = DescribeProducersRequest([TopicRequest(topic.name, [0])])
    ask.call(request, DescribeProducersResponse, 0, wire=ask.node(node))


def directory(ask: ClusterAsk, topic: Topic, node: int) -> None:
    """The one that the broker has."""
    (home,) = ask.node(node).call(DescribeLogDirsRequest([]), DescribeLogDirsResponse, 4).results
    wanted = [AlterReplicaLogDir(home.log_dir, [AlterReplicaLogDirTopic(topic.name, [0])])]
    ask.call(AlterReplicaLogDirsRequest(wanted), AlterReplicaLogDirsResponse, 2, wire=ask.node(node))


QUESTIONS: dict[str, tuple[str, Any]] = {
    "produce": ("Records are taken by the leader, which is named with its address.", send),
    "produce_by_name": ("Older clients are told only that it is another.", partial(send, version=9)),
    "fetch_by_name": ("Followers answer consumers of version 11 and later.", partial(fetch, version=12)),
    "fetch": ("And so they do by topic id, or name the leader with its address.", fetch),
    "trim": ("Only the leader deletes records.", trim),
    "epochs": ("Only the leader tells where an epoch ended.", epochs),
    "producers": ("Only the leader tells who writes.", producers),
    "directory": ("A replica is moved between directories by its own broker.", directory),
}


def elsewhere(ask: ClusterAsk, question: Any) -> None:
    topic = ask.placed([1, FOLLOWER])
    ask.fill(topic, 3)
    follower_has(ask, topic, 3)
    for node in (FOLLOWER, STRANGER):
        question(ask, topic, node)


def follower_has(ask: ClusterAsk, topic: Topic, watermark: int) -> None:
    """Until the follower knows how far consumers may read."""
    request = FetchRequest(topics=[FetchTopic(topic.name, topic.id, [part()])], max_wait_ms=0, min_bytes=1)

    def knows() -> bool:
        answer = ask.node(FOLLOWER).call(request, FetchResponse, 12)
        return bool(answer.responses[0].partitions[0].high_watermark == watermark)

    ask.until("the follower has it all", knows)


for name, (behaviour, question) in QUESTIONS.items():
    row(f"elsewhere_{name}", behaviour, partial(elsewhere, question=question))


TIMES = {"latest": -1, "earliest": -2, "newest": -3, "earliest_here": -4, "tiered": -5, "to_be_tiered": -6, "any": 5}


def offsets_elsewhere(ask: ClusterAsk, timestamp: int) -> None:
    topic = ask.placed([1, FOLLOWER])
    ask.fill(topic, 3)
    for node in (1, FOLLOWER, STRANGER):
        offsets(ask, topic, node, timestamp)


for name, timestamp in TIMES.items():
    behaviour = f"The leader tells the offset of timestamp {timestamp}, no other replica does."
    row(f"offset_{name}", behaviour, partial(offsets_elsewhere, timestamp=timestamp))


@clustered
def read_from_the_same_rack(ask: ClusterAsk) -> None:
    """A consumer is sent to the replica in its own rack, once it is in sync."""
    topic = ask.placed([1, FOLLOWER])
    ask.fill(topic, 3)
    follower_has(ask, topic, 3)
    for rack in ("", "rack-1", "rack-2", "rack-3", "nowhere"):
        fetch(ask, topic, 1, rack_id=rack)
    fetch(ask, topic, FOLLOWER, rack_id="rack-2")


def lonely(ask: ClusterAsk) -> Topic:
    """A topic that wants two replicas in sync and has one."""
    stranger = ask.pretend(serves=False)
    topic = ask.placed([1, stranger.id], min_insync_replicas="2", led=False)
    ask.is_led(topic.name, 0, 1)
    return topic


@clustered
def lonely_and_written_to(ask: ClusterAsk) -> None:
    """Too few replicas are in sync: only who does not ask for them may write."""
    topic = lonely(ask)
    for acks in (-1, 1, -1):
        send(ask, topic, 1, acks=acks)


@clustered
def lonely_and_read(ask: ClusterAsk) -> None:
    """What was written meanwhile is not read, and the offsets do not count it."""
    topic = lonely(ask)
    send(ask, topic, 1, acks=1, count=3)
    offsets(ask, topic, 1, -1, -2, -3, ask.now)
    fetch(ask, topic, 1)
    trim(ask, topic, 1)
    producers(ask, topic, 1)


def send_numbered(ask: ClusterAsk, topic: Topic, sequence: int, *, acks: int = 1) -> None:
    """One record of an idempotent producer. With acks=1 it does not matter how many replicas are in sync."""
    ask.produce(topic, several(1, ask.now, sender=Sender(7_000, 0, sequence)), acks=acks)


@clustered
def lonely_and_one_refused_in_between(ask: ClusterAsk) -> None:
    """What a producer sent behind a batch that was refused for now is refused too, until that one has come."""
    topic = lonely(ask)
    send_numbered(ask, topic, 0)
    send_numbered(ask, topic, 1, acks=-1)
    for sequence in (2, 1, 2):
        send_numbered(ask, topic, sequence)


@clustered
def lonely_and_the_first_refused(ask: ClusterAsk) -> None:
    """The same where the first batch of a producer was refused, of whom the partition knows nothing."""
    topic = lonely(ask)
    send_numbered(ask, topic, 0, acks=-1)
    for sequence in (1, 0, 1):
        send_numbered(ask, topic, sequence)
