"""DeleteGroups and OffsetDelete."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.delete_groups import DeleteGroupsRequest, DeleteGroupsResponse
from moldau.core.protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
)
from tests.conformance.asking import Ask, scenario
from tests.conformance.members import Group


def subscribed(topic: str) -> tuple[tuple[str, bytes], ...]:
    """A consumer's metadata that names one topic."""
    name = topic.encode()
    return (("range", b"\0\0\0\0\0\1" + len(name).to_bytes(2) + name + b"\xff\xff\xff\xff"),)


def delete(ask: Ask, *names: str, version: int = 2) -> Any:
    return ask.call(DeleteGroupsRequest(list(names)), DeleteGroupsResponse, version)


def forget(ask: Ask, group: str, *asked: tuple[str, tuple[int, ...]]) -> Any:
    topics = [
        OffsetDeleteRequestTopic(name, [OffsetDeleteRequestPartition(index) for index in indexes])
        for name, indexes in asked
    ]
    return ask.call(OffsetDeleteRequest(group, topics), OffsetDeleteResponse, 0)


@scenario
def delete_group_that_is_empty(ask: Ask) -> None:
    """An empty group goes with its offsets."""
    topic = ask.topic()
    for version in range(3):
        group = Group(ask, f"v{version}", topic)
        group.commit((0, 1, ""))
        delete(ask, group.name, version=version)
        group.describe()
        group.committed(0)


@scenario
def delete_group_with_members(ask: Ask) -> None:
    """A group with members is NON_EMPTY_GROUP, in every state."""
    group = Group(ask)
    member = group.enter().member_id
    delete(ask, group.name)
    group.sync(1, member, assignments={member: b"all"})
    delete(ask, group.name)
    group.beat(1, member)


@scenario
def delete_group_after_all_left(ask: Ask) -> None:
    """When the last member has left it can be deleted."""
    group = Group(ask)
    member = group.stable()
    group.leave((member, None))
    delete(ask, group.name)
    group.describe()


@scenario
def delete_group_unknown(ask: Ask) -> None:
    """A group that is not there is GROUP_ID_NOT_FOUND."""
    delete(ask, ask.name("absent"))
    delete(ask, ask.name("absent"), version=0)


@scenario
def delete_group_without_a_name(ask: Ask) -> None:
    """The empty group id can be asked for too."""
    delete(ask, "")


@scenario
def delete_group_twice(ask: Ask) -> None:
    """A group that comes twice is answered once."""
    group = Group(ask, topic=ask.topic())
    group.commit((0, 1, ""))
    delete(ask, group.name, group.name)


@scenario
def delete_groups_together(ask: Ask) -> None:
    """Good and bad groups are answered each."""
    topic = ask.topic()
    empty = Group(ask, "empty", topic)
    full = Group(ask, "full", topic)
    empty.commit((0, 1, ""))
    full.stable()
    delete(ask, full.name, empty.name, ask.name("absent"))


@scenario
def delete_no_groups(ask: Ask) -> None:
    """Deleting no groups is answered empty."""
    delete(ask)


@scenario
def delete_group_and_use_it_again(ask: Ask) -> None:
    """A deleted group's name begins anew, with generation 1."""
    group = Group(ask)
    member = group.stable()
    group.leave((member, None))
    delete(ask, group.name)
    group.enter()
    group.describe()


@scenario
def delete_group_with_a_pending_member(ask: Ask) -> None:
    """A member that was given an id and did not come back."""
    group = Group(ask)
    group.join()
    delete(ask, group.name)


@scenario
def forget_an_offset(ask: Ask) -> None:
    """The offsets of an empty group are forgotten one by one."""
    topic = ask.topic(2)
    group = Group(ask, topic=topic)
    group.commit((0, 1, ""), (1, 2, ""))
    forget(ask, group.name, (topic.name, (0,)))
    group.committed(0, 1)
    group.describe()


@scenario
def forget_the_last_offset(ask: Ask) -> None:
    """A group without members is gone with its last offset."""
    topic = ask.topic()
    group = Group(ask, topic=topic)
    group.commit((0, 1, ""))
    forget(ask, group.name, (topic.name, (0,)))
    group.committed(0)
    group.describe()


@scenario
def forget_unknown_group(ask: Ask) -> None:
    """Forgetting for a group that is not there: GROUP_ID_NOT_FOUND for the whole."""
    topic = ask.topic()
    forget(ask, ask.name("absent"), (topic.name, (0,)))
    forget(ask, "", (topic.name, (0,)))


@scenario
def forget_what_was_never_committed(ask: Ask) -> None:
    """A partition that exists and has no offset is no error."""
    topic = ask.topic(2)
    group = Group(ask, topic=topic)
    group.commit((0, 1, ""))
    forget(ask, group.name, (topic.name, (1,)))


@scenario
def forget_unknown_places(ask: Ask) -> None:
    """Topics and partitions that do not exist are answered 3 each."""
    topic = ask.topic()
    group = Group(ask, topic=topic)
    group.commit((0, 1, ""))
    forget(ask, group.name, (topic.name, (0, 7)), (ask.name("absent"), (0,)))


@scenario
def forget_while_subscribed(ask: Ask) -> None:
    """What members are subscribed to is GROUP_SUBSCRIBED_TO_TOPIC; other topics are forgotten."""
    topic = ask.topic(1, "a")
    other = ask.topic(1, "b")
    group = Group(ask, topic=topic)
    group.commit((0, 1, ""))
    group.commit((0, 2, ""), topic=other)
    group.stable(protocols=subscribed(topic.name))
    forget(ask, group.name, (topic.name, (0,)), (other.name, (0,)))
    group.committed(0)
    group.committed(0, topic=other)


@scenario
def forget_for_another_kind_of_group(ask: Ask) -> None:
    """A group with members that are no consumers is NON_EMPTY_GROUP."""
    topic = ask.topic()
    group = Group(ask, topic=topic)
    group.commit((0, 1, ""))
    group.stable(kind="connect", protocols=(("default", b""),))
    forget(ask, group.name, (topic.name, (0,)))


@scenario
def forget_nothing(ask: Ask) -> None:
    """No topics to forget: an answer without any."""
    topic = ask.topic()
    group = Group(ask, topic=topic)
    group.commit((0, 1, ""))
    forget(ask, group.name)
    forget(ask, group.name, (topic.name, ()))


@scenario
def forget_a_partition_twice(ask: Ask) -> None:
    """A partition that comes twice to be forgotten."""
    topic = ask.topic()
    group = Group(ask, topic=topic)
    group.commit((0, 1, ""))
    forget(ask, group.name, (topic.name, (0, 0)))
