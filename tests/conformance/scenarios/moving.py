"""Partitions given to other brokers and log directories, and brokers that are forgotten."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignableTopic,
)
from moldau.core.protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopic,
)
from moldau.core.protocol.messages.describe_log_dirs import DescribeLogDirsRequest, DescribeLogDirsResponse
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from moldau.core.protocol.messages.unregister_broker import UnregisterBrokerRequest, UnregisterBrokerResponse
from tests.conformance.asking import Ask, scenario


def reassign(
    ask: Ask, topic: str, *parts: tuple[int, list[int] | None], version: int = 1, factor_may_change: bool = True
) -> Any:
    wanted = [ReassignableTopic(topic, [ReassignablePartition(*part) for part in parts])]
    request = AlterPartitionReassignmentsRequest(60_000, factor_may_change, wanted)
    return ask.call(request, AlterPartitionReassignmentsResponse, version)


@scenario
def reassign_to_who_has_it(ask: Ask) -> None:
    """A partition for the broker that has it: nothing to do, in both versions."""
    topic = ask.topic(2)
    for version in range(2):
        reassign(ask, topic.name, (0, [1]), (1, [1]), version=version)


@scenario
def reassign_called_off(ask: Ask) -> None:
    """Nothing goes on that could be called off: NO_REASSIGNMENT_IN_PROGRESS."""
    topic = ask.topic()
    reassign(ask, topic.name, (0, None))


@scenario
def reassign_unknown_places(ask: Ask) -> None:
    """Partitions and topics that do not exist."""
    topic = ask.topic()
    reassign(ask, topic.name, (7, [1]), (-1, [1]), (0, [1]))
    reassign(ask, ask.name("absent"), (0, [1]))
    reassign(ask, "a b", (0, None))


@scenario
def reassign_to_nobody(ask: Ask) -> None:
    """No brokers at all."""
    topic = ask.topic()
    reassign(ask, topic.name, (0, []))
    reassign(ask, topic.name, (0, []), factor_may_change=False)


@scenario
def reassign_to_one_twice(ask: Ask) -> None:
    """The same broker more than once."""
    topic = ask.topic()
    reassign(ask, topic.name, (0, [1, 1]))


@scenario
def reassign_to_unknown_brokers(ask: Ask) -> None:
    """Brokers that are not registered."""
    topic = ask.topic()
    reassign(ask, topic.name, (0, [2]))
    reassign(ask, topic.name, (0, [1, 2]), factor_may_change=False)


@scenario
def reassign_one_partition_twice(ask: Ask) -> None:
    """A partition that stands twice is answered twice."""
    topic = ask.topic()
    reassign(ask, topic.name, (0, [1]), (0, [1]), (0, None))


@scenario
def reassign_nothing(ask: Ask) -> None:
    """A topic without partitions comes back; no topics are fine."""
    topic = ask.topic()
    reassign(ask, topic.name)
    ask.call(AlterPartitionReassignmentsRequest(60_000), AlterPartitionReassignmentsResponse, 1)


@scenario
def reassign_without_time(ask: Ask) -> None:
    """A timeout of zero."""
    topic = ask.topic()
    request = AlterPartitionReassignmentsRequest(
        0, topics=[ReassignableTopic(topic.name, [ReassignablePartition(0, [1])])]
    )
    ask.call(request, AlterPartitionReassignmentsResponse, 1)


@scenario
def forget_brokers_nobody_knows(ask: Ask) -> None:
    """Brokers that are not registered: BROKER_ID_NOT_REGISTERED."""
    for broker_id in (7, -1, 2**31 - 1):
        ask.call(UnregisterBrokerRequest(broker_id), UnregisterBrokerResponse, 0)


def only_directory(ask: Ask) -> str:
    """Where the broker keeps its partitions."""
    (found,) = ask.quiet(DescribeLogDirsRequest([]), DescribeLogDirsResponse, 4).results
    path: str = found.log_dir
    return path


def to_directory(ask: Ask, path: str, *topics: tuple[str, list[int]], version: int = 2) -> Any:
    asked = [AlterReplicaLogDir(path, [AlterReplicaLogDirTopic(*topic) for topic in topics])]
    return ask.call(AlterReplicaLogDirsRequest(asked), AlterReplicaLogDirsResponse, version)


@scenario
def move_to_where_it_is(ask: Ask) -> None:
    """The directory that has the partition already: nothing to do, in both versions."""
    topic = ask.topic(2)
    for version in (1, 2):
        to_directory(ask, only_directory(ask), (topic.name, [0]), version=version)


@scenario
def move_to_no_log_directory(ask: Ask) -> None:
    """Paths that are no log directory: LOG_DIR_NOT_FOUND, also for a slash too many."""
    topic = ask.topic()
    for path in ("/nowhere", "", f"{only_directory(ask)}/"):
        to_directory(ask, path, (topic.name, [0]))


@scenario
def move_what_is_not_there(ask: Ask) -> None:
    """Partitions and topics that do not exist have no directory to move to."""
    topic = ask.topic()
    to_directory(ask, only_directory(ask), (topic.name, [7]))
    to_directory(ask, only_directory(ask), (topic.name, [-1]))
    to_directory(ask, only_directory(ask), (ask.name("absent"), [0]))


@scenario
def move_nothing(ask: Ask) -> None:
    """No directories, no topics, no partitions: nothing is answered."""
    topic = ask.topic()
    ask.call(AlterReplicaLogDirsRequest([]), AlterReplicaLogDirsResponse, 2)
    to_directory(ask, only_directory(ask))
    to_directory(ask, only_directory(ask), (topic.name, []))


@scenario
def move_a_name_too_long(ask: Ask) -> None:
    """A topic whose name leaves no room for the one of a copy on its way: INVALID_TOPIC_EXCEPTION."""
    to_directory(ask, only_directory(ask), ("t" * 230, [0]))


@scenario
def move_one_to_two_places(ask: Ask) -> None:
    """Of two directories for one partition the later counts."""
    topic = ask.topic()
    home = only_directory(ask)
    wanted = [AlterReplicaLogDirTopic(topic.name, [0])]
    for paths in (("/nowhere", home), (home, "/nowhere")):
        request = AlterReplicaLogDirsRequest([AlterReplicaLogDir(path, wanted) for path in paths])
        ask.call(request, AlterReplicaLogDirsResponse, 2)


@scenario
def cordon_what_is_no_log_directory(ask: Ask) -> None:
    """Only log directories can be cordoned, and only by the one broker that has them."""
    for name, value in (("1", "/nowhere"), ("1", f"*,{only_directory(ask)}"), ("", only_directory(ask))):
        change = AlterConfigsResource(4, name, [AlterableConfig("cordoned.log.dirs", 0, value)])
        request = IncrementalAlterConfigsRequest([change], validate_only=True)
        answer = ask.quiet(request, IncrementalAlterConfigsResponse, 1)
        ask.note("code", answer.responses[0].error_code)


@scenario
def reassign_an_internal_topic(ask: Ask) -> None:
    """The offsets topic is assigned like any other."""
    reassign(ask, "__consumer_offsets", (0, [1]), (99, [1]))


@scenario
def move_an_internal_topic(ask: Ask) -> None:
    """The offsets topic has log directories like any other; the metadata's own log has none to choose."""
    to_directory(ask, only_directory(ask), ("__consumer_offsets", [0]))
    to_directory(ask, only_directory(ask), ("__cluster_metadata", [0]))


@scenario
def move_several_topics(ask: Ask) -> None:
    """Each partition has its own outcome."""
    first, second = ask.topic(2, "a"), ask.topic(1, "b")
    home = only_directory(ask)
    wanted = [
        AlterReplicaLogDir(home, [AlterReplicaLogDirTopic(first.name, [0]), AlterReplicaLogDirTopic(second.name, [0])]),
        AlterReplicaLogDir("/nowhere", [AlterReplicaLogDirTopic(first.name, [1])]),
    ]
    answer = ask.quiet(AlterReplicaLogDirsRequest(wanted), AlterReplicaLogDirsResponse, 2)
    rows = [
        (row.topic_name, part.partition_index, part.error_code) for row in answer.results for part in row.partitions
    ]
    ask.note("outcomes", sorted(rows))
