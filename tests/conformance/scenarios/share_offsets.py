"""DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets."""

from __future__ import annotations

from moldau.core.coordinators.share.in_flight import ACCEPT
from moldau.core.protocol.messages import delete_share_group_offsets as messages
from moldau.core.protocol.messages.alter_share_group_offsets import AlterShareGroupOffsetsRequest
from tests.conformance.asking import Ask, Topic, scenario
from tests.conformance.consumers import LEAVES, ME
from tests.conformance.sharing import UNKNOWN_TOPIC, ShareGroup, noted


def delete(group: ShareGroup, *topics: Topic) -> None:
    named = [messages.DeleteShareGroupOffsetsRequestTopic(topic.name) for topic in topics]
    noted(group.ask, messages.DeleteShareGroupOffsetsRequest(group.name, named))


@scenario
def share_offsets_unset(ask: Ask) -> None:
    """Unknown groups and topics have no start offset, and neither have partitions that were never fetched."""
    group = ShareGroup(ask, 2)
    for _ in range(2):
        for topics in (None, {}, {group.topic.name: [0]}, {UNKNOWN_TOPIC.name: [0]}):
            group.offsets(topics)
        group.join()


@scenario
def share_offsets_advance(ask: Ask) -> None:
    """Acknowledgements advance the start offset and lower the lag."""
    group = ShareGroup(ask)
    ask.fill(group.topic, 6)
    member = group.member()
    member.fetch()
    member.acknowledge((0, 1, ACCEPT))
    group.offsets()
    member.acknowledge((4, 4, ACCEPT))
    for version in range(2):
        group.offsets(version=version)


@scenario
def share_offsets_altered(ask: Ask) -> None:
    """Altering offsets creates a share group, which then starts there. It needs an empty group."""
    group = ShareGroup(ask)
    ask.fill(group.topic, 3, 3)
    group.alter({0: 4})
    group.describe()
    group.offsets()
    group.member().fetch()
    group.alter({0: 0})
    group.heartbeat(ME, LEAVES)
    group.alter({0: 1})
    group.offsets()


@scenario
def share_offsets_altered_in_part(ask: Ask) -> None:
    """Start offsets are only set for partitions that exist."""
    group = ShareGroup(ask, 2)
    group.alter({0: 0, 5: 0})
    group.offsets()
    group.alter({0: 0}, UNKNOWN_TOPIC)
    group.alter({})
    noted(ask, AlterShareGroupOffsetsRequest(group.name, []))


@scenario
def share_offsets_of_an_added_partition(ask: Ask) -> None:
    """A partition that is added to a share group's topic gets state and is assigned."""
    group = ShareGroup(ask)
    epoch = group.join().member_epoch
    group.consumers.grow(2)
    group.wait_for_coordinators(group.topic, 2)
    ask.note("assigned", group.join(epoch=epoch, partitions=2))
    group.offsets()


@scenario
def share_offsets_deleted(ask: Ask) -> None:
    """An empty share group's offsets are deleted by topic."""
    group = ShareGroup(ask)
    unused = group.new_topic("unused")
    delete(group, group.topic)
    delete(group)
    group.alter({0: 0})
    group.join()
    delete(group, group.topic)
    group.heartbeat(ME, LEAVES)
    delete(group, group.topic, unused, UNKNOWN_TOPIC)
    delete(group, group.topic)
    group.offsets()
    group.offsets({group.topic.name: [0]})


@scenario
def share_offsets_without_a_group_id(ask: Ask) -> None:
    """The offsets of a share group with an empty id cannot be changed."""
    group = ShareGroup(ask)
    group.name = ""
    group.alter({0: 0})
    delete(group, group.topic)
    group.offsets()
