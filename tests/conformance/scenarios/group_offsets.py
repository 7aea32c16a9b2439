"""OffsetCommit and OffsetFetch."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from moldau.core.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
)
from tests.conformance.asking import Ask, Topic, alone, scenario
from tests.conformance.members import Group
from tests.support.wire.connection import frame

UNKNOWN_ID = bytes(range(16))


def fetch_groups(ask: Ask, *groups: OffsetFetchRequestGroup, version: int = 9, stable: bool = False) -> Any:
    return ask.call(OffsetFetchRequest(groups=list(groups), require_stable=stable), OffsetFetchResponse, version)


@scenario
def commit_without_members(ask: Ask) -> None:
    """Anybody may commit for a group that has no members; the group comes into being by it."""
    topic = ask.topic(2)
    for version in range(2, 11):
        group = Group(ask, f"v{version}", topic)
        group.commit((0, 5, "m"), version=version)
        group.committed(0, 1, version=max(version, 2))
        group.describe()


@scenario
def commit_again(ask: Ask) -> None:
    """The newest commit counts, larger or smaller."""
    group = Group(ask, topic=ask.topic())
    for offset in (5, 9, 2):
        group.commit((0, offset, f"at {offset}"))
        group.committed(0)


@scenario
def commit_by_a_member(ask: Ask) -> None:
    """A member commits in its generation, in every version."""
    group = Group(ask, topic=ask.topic())
    member = group.stable()
    for version in range(2, 11):
        group.commit((0, version, ""), version=version, generation=1, member=member)
    group.committed(0)


@scenario
def commit_in_another_generation(ask: Ask) -> None:
    """A member in another generation is ILLEGAL_GENERATION."""
    group = Group(ask, topic=ask.topic())
    member = group.stable()
    for generation in (0, 2, -1):
        for version in (5, 9):
            group.commit((0, 1, ""), version=version, generation=generation, member=member)
    group.committed(0)


@scenario
def commit_by_a_stranger(ask: Ask) -> None:
    """Who is no member does not commit for a group that has some."""
    group = Group(ask, topic=ask.topic())
    group.stable()
    group.commit((0, 1, ""), generation=1, member="stranger")
    group.commit((0, 1, ""), generation=1, member="")
    group.commit((0, 1, ""))
    group.committed(0)


@scenario
def commit_to_an_unknown_group_in_a_generation(ask: Ask) -> None:
    """A generation of a group that is not there: 22, from version 9 on GROUP_ID_NOT_FOUND."""
    topic = ask.topic()
    for version in (2, 8, 9, 10):
        Group(ask, topic=topic).commit((0, 1, ""), version=version, generation=1, member="m")


@scenario
def commit_to_an_empty_group_in_a_generation(ask: Ask) -> None:
    """A generation of a group that is empty: UNKNOWN_MEMBER_ID."""
    group = Group(ask, topic=ask.topic())
    group.commit((0, 1, ""))
    group.commit((0, 1, ""), generation=1, member="m")
    group.commit((0, 1, ""), generation=-1, member="m")


@scenario
def commit_negative_offset(ask: Ask) -> None:
    """A negative offset is stored like any other."""
    group = Group(ask, topic=ask.topic())
    group.commit((0, -5, ""))
    group.committed(0)
    group.commit((0, -1, ""))
    group.committed(0)


@scenario
def commit_null_metadata(ask: Ask) -> None:
    """Metadata that is null is read as an empty text."""
    group = Group(ask, topic=ask.topic())
    group.commit((0, 1, None))
    group.committed(0)


@scenario
def commit_long_metadata(ask: Ask) -> None:
    """Metadata of more than 4,096 letters is OFFSET_METADATA_TOO_LARGE for its partition only."""
    group = Group(ask, topic=ask.topic(2))
    group.commit((0, 1, "x" * 4096), (1, 1, "x" * 4097))
    group.committed(0, 1)


@scenario
def commit_long_metadata_in_bytes(ask: Ask) -> None:
    """Letters are counted, not bytes."""
    group = Group(ask, topic=ask.topic())
    group.commit((0, 1, "ü" * 4096))
    group.committed(0)


@scenario
def commit_leader_epoch(ask: Ask) -> None:
    """The leader epoch comes back as it was committed."""
    group = Group(ask, topic=ask.topic())
    group.commit((0, 1, ""), epoch=7)
    group.committed(0)
    group.committed(0, version=5)
    group.commit((0, 2, ""), epoch=-1)
    group.committed(0)
    group.commit((0, 3, ""), version=5)
    group.committed(0)


@scenario
def commit_unknown_topic(ask: Ask) -> None:
    """A topic that does not exist is UNKNOWN_TOPIC_OR_PARTITION and is not stored."""
    group = Group(ask, topic=Topic(ask.name("absent")))
    group.commit((0, 1, ""))
    group.commit((0, 1, ""), version=2)
    group.committed(0)
    group.describe()


@scenario
def commit_unknown_partition(ask: Ask) -> None:
    """So is a partition that does not exist, beside one that does."""
    group = Group(ask, topic=ask.topic())
    group.commit((0, 1, ""), (1, 1, ""), (-1, 1, ""))
    group.committed(0, 1)


@scenario
def commit_unknown_id(ask: Ask) -> None:
    """From version 10 on an unknown id is UNKNOWN_TOPIC_ID."""
    group = Group(ask, topic=Topic("", UNKNOWN_ID))
    group.commit((0, 1, ""), version=10)
    group.committed(0, version=10)


@scenario
def commit_zero_id(ask: Ask) -> None:
    """So is the zero id."""
    group = Group(ask, topic=Topic("", bytes(16)))
    group.commit((0, 1, ""), version=10)
    group.committed(0, version=10)


@scenario
def commit_nothing(ask: Ask) -> None:
    """A commit without topics is answered empty, and makes no group."""
    group = Group(ask)
    for version in (2, 8, 9):
        ask.call(OffsetCommitRequest(group.name, topics=[]), OffsetCommitResponse, version)
    group.describe()


@scenario
def commit_no_partitions(ask: Ask) -> None:
    """A topic without partitions."""
    group = Group(ask, topic=ask.topic())
    group.commit()
    group.commit(topic=Topic(ask.name("absent")))
    group.describe()


@scenario
def commit_partition_twice(ask: Ask) -> None:
    """A partition that comes twice in a commit."""
    group = Group(ask, topic=ask.topic())
    group.commit((0, 1, "a"), (0, 2, "b"))
    group.committed(0)


@scenario
def commit_topic_twice(ask: Ask) -> None:
    """A topic that comes in pieces."""
    topic = ask.topic(2)
    group = Group(ask, topic=topic)
    topics = [
        OffsetCommitRequestTopic(topic.name, bytes(16), [OffsetCommitRequestPartition(n, n, -1, "")]) for n in (0, 1)
    ]
    ask.call(OffsetCommitRequest(group.name, topics=topics), OffsetCommitResponse, 8)
    group.committed(0, 1)


@alone  # other scenarios expect that this group does not exist
def commit_empty_group_id(ask: Ask) -> None:
    """The empty group id is good enough for offsets."""
    topic = ask.topic()
    group = Group(ask, topic=topic)
    group.name = ""
    group.commit((0, 5, "m"))
    group.committed(0)
    group.committed(0, version=7)


@scenario
def commit_beyond_the_log(ask: Ask) -> None:
    """No offset is compared with the log."""
    group = Group(ask, topic=ask.topic())
    group.commit((0, 2**62, ""))
    group.committed(0)


@scenario
def commit_while_stable_by_instance(ask: Ask) -> None:
    """A static member commits with its instance id."""
    group = Group(ask, topic=ask.topic())
    member = group.stable(instance="a")
    group.commit((0, 1, ""), generation=1, member=member, instance="a", version=7)
    group.commit((0, 2, ""), generation=1, member=member, instance="b", version=7)
    group.commit((0, 3, ""), generation=1, member=member, version=7)
    group.committed(0)


@scenario
def commit_with_a_retention_time(ask: Ask) -> None:
    """The retention time of old versions."""
    topic = ask.topic()
    group = Group(ask, topic=topic)
    parts = [OffsetCommitRequestPartition(0, 4, -1, "m")]
    asked = [OffsetCommitRequestTopic(topic.name, bytes(16), parts)]
    ask.call(OffsetCommitRequest(group.name, retention_time_ms=10**9, topics=asked), OffsetCommitResponse, 3)
    group.committed(0)


@scenario
def committed_unknown_group(ask: Ask) -> None:
    """A group that is not there has no offsets, and that is no error."""
    topic = ask.topic()
    for version in range(1, 11):
        Group(ask, topic=topic).committed(0, 7, version=version)


@scenario
def committed_unknown_topic(ask: Ask) -> None:
    """Nor is a topic that is not there, by its name."""
    group = Group(ask, topic=ask.topic())
    group.commit((0, 1, ""))
    for version in (1, 7, 8, 9):
        group.committed(0, version=version, topic=Topic(ask.name("absent")))


@scenario
def committed_everything(ask: Ask) -> None:
    """Null topics ask for everything the group committed."""
    topic = ask.topic(2, "a")
    other = ask.topic(1, "b")
    group = Group(ask, topic=topic)
    group.commit((0, 1, ""), (1, 2, "m"))
    group.commit((0, 3, ""), topic=other)
    for version in range(2, 11):
        group.committed(version=version, everything=True)


@scenario
def committed_everything_of_an_unknown_group(ask: Ask) -> None:
    """Everything of a group that is not there is nothing."""
    for version in (2, 7, 8, 10):
        Group(ask).committed(version=version, everything=True)


@scenario
def committed_null_topics_in_version_1(ask: Ask) -> None:
    """Version 1 has no null there: the connection closes."""
    good = frame(OffsetFetchRequest(ask.name(), []), 1, 1)
    ask.frame("null topics", good[:-4] + b"\xff\xff\xff\xff")


@scenario
def committed_no_topics(ask: Ask) -> None:
    """An empty list of topics, and a topic without partitions, ask for nothing."""
    topic = ask.topic()
    group = Group(ask, topic=topic)
    group.commit((0, 1, ""))
    ask.call(OffsetFetchRequest(group.name, []), OffsetFetchResponse, 5)
    fetch_groups(ask, OffsetFetchRequestGroup(group.name, topics=[]))
    group.committed()


@scenario
def committed_of_several_groups(ask: Ask) -> None:
    """From version 8 on several groups are answered, in their order."""
    topic = ask.topic()
    names = [Group(ask, suffix, topic) for suffix in ("b", "a")]
    for number, group in enumerate(names):
        group.commit((0, number, ""))
    asked = [OffsetFetchRequestTopics(topic.name, bytes(16), [0])]
    wanted = [OffsetFetchRequestGroup(group.name, topics=asked) for group in (*names, Group(ask, "absent"))]
    fetch_groups(ask, *wanted, version=8)


@scenario
def committed_of_no_group(ask: Ask) -> None:
    """Offsets of no group are none."""
    fetch_groups(ask, version=8)


@scenario
def committed_of_a_group_twice(ask: Ask) -> None:
    """A group that comes twice is answered as often."""
    topic = ask.topic()
    group = Group(ask, topic=topic)
    group.commit((0, 4, ""))
    asked = [OffsetFetchRequestTopics(topic.name, bytes(16), [0])]
    fetch_groups(
        ask, OffsetFetchRequestGroup(group.name, topics=asked), OffsetFetchRequestGroup(group.name, topics=asked)
    )


@scenario
def committed_partition_twice(ask: Ask) -> None:
    """A partition that is asked for twice."""
    topic = ask.topic()
    group = Group(ask, topic=topic)
    group.commit((0, 4, ""))
    group.committed(0, 0)
    ask.call(OffsetFetchRequest(group.name, [OffsetFetchRequestTopic(topic.name, [0, 0])]), OffsetFetchResponse, 5)


@scenario
def committed_stable_only(ask: Ask) -> None:
    """Without transactions every offset is stable."""
    group = Group(ask, topic=ask.topic())
    group.commit((0, 4, ""))
    group.committed(0, require_stable=True)
    group.committed(0, require_stable=True, version=7)


@scenario
def committed_by_a_member(ask: Ask) -> None:
    """Member id and epoch mean nothing to a classic group."""
    group = Group(ask, topic=ask.topic())
    member = group.stable()
    group.commit((0, 4, ""), generation=1, member=member)
    group.committed(0, member=member, epoch=1)
    group.committed(0, member="stranger", epoch=7)


@scenario
def committed_while_rebalancing(ask: Ask) -> None:
    """Offsets are read in every state of the group."""
    group = Group(ask, topic=ask.topic())
    member = group.stable()
    group.commit((0, 4, ""), generation=1, member=member)
    _, joins = group.newcomer()
    group.until_rebalance(member, 1)
    group.committed(0)
    group.join(member)
    group.committed(0)
    joins()


@scenario
def committed_of_a_deleted_topic(ask: Ask) -> None:
    """Deleting a topic deletes what groups committed for it."""
    topic = ask.topic()
    group = Group(ask, topic=topic)
    group.commit((0, 4, ""))
    ask.delete(topic)
    request = OffsetFetchRequest(group.name, [OffsetFetchRequestTopic(topic.name, [0])])

    def forgotten() -> bool:
        (told,) = ask.quiet(request, OffsetFetchResponse, 5).topics
        return bool(told.partitions[0].committed_offset == -1)

    ask.until("the offset is gone", forgotten)
    group.committed(0)
    group.committed(everything=True)


@scenario
def committed_by_id_and_name(ask: Ask) -> None:
    """What was committed by name is read by id, and the other way round."""
    topic = ask.topic(2)
    group = Group(ask, topic=topic)
    group.commit((0, 4, ""), version=9)
    group.commit((1, 5, ""), version=10)
    group.committed(0, 1, version=9)
    group.committed(0, 1, version=10)
