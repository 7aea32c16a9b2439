"""Heartbeat and LeaveGroup, and static members."""

from __future__ import annotations

import time

from moldau.core.protocol.messages.sync_group import SyncGroupResponse
from tests.conformance.asking import STALL_MS, Ask, scenario, waiting
from tests.conformance.members import RANGE, STICKY, Group

CHANGED = (("range", b"\0\0\0\0\0\0\xff\xff\xff\xff"),)


@scenario
def heartbeat_of_a_member(ask: Ask) -> None:
    """A member in its generation is alive."""
    group = Group(ask)
    member = group.stable()
    for version in range(5):
        group.beat(1, member, version)


@scenario
def heartbeat_unknown_group(ask: Ask) -> None:
    """A heartbeat for a group that is not there: UNKNOWN_MEMBER_ID."""
    for version in range(5):
        Group(ask).beat(1, "m", version)


@scenario
def heartbeat_unknown_member(ask: Ask) -> None:
    """Nor is a stranger a member."""
    group = Group(ask)
    group.stable()
    group.beat(1, "stranger")
    group.beat(1, "")


@scenario
def heartbeat_wrong_generation(ask: Ask) -> None:
    """Another generation than the group's: ILLEGAL_GENERATION for a heartbeat."""
    group = Group(ask)
    member = group.stable()
    for generation in (0, 2, -1):
        group.beat(generation, member)


@scenario
def heartbeat_in_an_empty_group(ask: Ask) -> None:
    """Nobody is alive in an empty group."""
    group = Group(ask)
    member = group.stable()
    group.leave((member, None))
    group.beat(1, member)
    group.beat(2, member)


@waiting
def heartbeat_session_runs_out(ask: Ask) -> None:
    """A member that is not heard of within its session timeout is out, and the group is empty."""
    group = Group(ask)
    member = group.stable(session=STALL_MS)  # it has to sync within it
    group.until_state("Empty")
    group.beat(1, member)
    group.describe()


@scenario
def leave_in_every_form(ask: Ask) -> None:
    """A member leaves, alone or in a list, and the group is empty."""
    for version in range(6):
        group = Group(ask, f"v{version}")
        member = group.stable()
        group.leave((member, None), version=version)
        group.describe()


@scenario
def leave_unknown_group(ask: Ask) -> None:
    """A group that is not there: the member is unknown."""
    for version in range(6):
        Group(ask).leave(("m", None), version=version)


@scenario
def leave_unknown_member(ask: Ask) -> None:
    """A stranger cannot leave; the others in the list can."""
    group = Group(ask)
    member = group.stable()
    group.leave(("stranger", None), version=2)
    group.leave(("stranger", None), (member, None))


@scenario
def leave_twice_in_a_list(ask: Ask) -> None:
    """Who comes twice in the list is unknown the second time."""
    group = Group(ask)
    member = group.stable()
    group.leave((member, None), (member, None))


@scenario
def leave_nobody(ask: Ask) -> None:
    """An empty list of members is answered empty."""
    group = Group(ask)
    group.stable()
    group.leave()
    Group(ask, "absent").leave()


@scenario
def leave_during_a_rebalance(ask: Ask) -> None:
    """When the one that all wait for leaves, the rebalance ends."""
    group = Group(ask)
    first = group.stable()
    _, joins = group.newcomer()
    group.until_rebalance(first, 1)
    group.leave((first, None))
    joins()
    group.describe()


@scenario
def leave_while_joining(ask: Ask) -> None:
    """A member that waits for its join and leaves is told that it is unknown."""
    group = Group(ask)
    first = group.stable()
    second, joins = group.newcomer()
    group.until_rebalance(first, 1)
    group.leave((second, None))
    group.join(first)
    joins()


@waiting
def leave_while_syncing(ask: Ask) -> None:
    """A member that waits for its sync and leaves is told so."""
    group = Group(ask)
    first = group.stable()
    second, joins = group.newcomer()
    group.until_rebalance(first, 1)
    group.join(first)
    joins()
    wire = ask.another()
    sent = wire.send(group.sync_request(2, second), 5)
    time.sleep(STALL_MS / 2000)  # no response shows whether the SyncGroup has arrived
    group.leave((second, None))
    group.beat(2, first)
    ask.note_if_answered(wire, sent, SyncGroupResponse, 5, "waiting SyncGroup")


# Static members


@scenario
def static_enters_without_an_id(ask: Ask) -> None:
    """A member with an instance id is in at once; its member id begins with the instance."""
    group = Group(ask)
    group.join(instance="a", version=5)
    group.describe()


@scenario
def static_comes_back_unchanged(ask: Ask) -> None:
    """An instance that comes back gets a new id without a rebalance."""
    for version in (5, 8, 9):
        group = Group(ask, f"v{version}")
        old = group.join(version=version, instance="a").member_id
        group.sync(1, old, instance="a", assignments={old: b"A"})
        new = group.join(version=version, instance="a").member_id
        group.beat(1, new, instance="a")
        group.describe()


@scenario
def static_old_id_is_fenced(ask: Ask) -> None:
    """The id that an instance had before is FENCED_INSTANCE_ID everywhere."""
    group = Group(ask)
    old = group.stable(instance="a")
    new = group.join(instance="a").member_id
    group.beat(1, old, instance="a")
    group.beat(0, old, instance="a")
    group.sync(1, old, instance="a")
    group.join(old, instance="a")
    group.commit((0, 1, ""), generation=1, member=old, instance="a")
    group.leave((old, "a"))
    group.beat(1, new, instance="a")


@scenario
def static_old_id_without_the_instance(ask: Ask) -> None:
    """The old id alone is unknown."""
    group = Group(ask)
    old = group.stable(instance="a")
    group.join(instance="a")
    group.beat(1, old)
    group.leave((old, None))


@scenario
def static_unknown_instance(ask: Ask) -> None:
    """An instance that the group does not have is unknown, whatever id comes with it."""
    group = Group(ask)
    member = group.stable(instance="a")
    group.beat(1, member, instance="x")
    group.sync(1, member, instance="x")
    group.commit((0, 1, ""), generation=1, member=member, instance="x")
    group.leave(("", "x"))
    group.leave((member, "x"))


@scenario
def static_comes_back_changed(ask: Ask) -> None:
    """New metadata of the same protocol makes no rebalance when the instance comes back."""
    group = Group(ask)
    group.stable(instance="a")
    group.join(instance="a", protocols=CHANGED)
    group.describe()


@scenario
def static_comes_back_with_another_protocol(ask: Ask) -> None:
    """A change of the chosen protocol makes one."""
    group = Group(ask)
    group.stable(instance="a")
    group.join(instance="a", protocols=(*STICKY, *RANGE))
    group.describe()


@scenario
def static_joins_again_with_its_id(ask: Ask) -> None:
    """The instance with its current id joins again as any member does."""
    group = Group(ask)
    member = group.stable(instance="a")
    group.join(member, instance="a")


@scenario
def static_comes_back_while_completing(ask: Ask) -> None:
    """An instance that comes back before the sync starts a new generation."""
    group = Group(ask)
    group.join(instance="a")
    group.join(instance="a")
    group.describe()


@scenario
def static_leaves_by_its_instance(ask: Ask) -> None:
    """An instance leaves by its name alone."""
    group = Group(ask)
    group.stable(instance="a")
    group.leave(("", "a"))
    group.describe()
    group.leave(("", "a"))


@scenario
def static_two_instances(ask: Ask) -> None:
    """A second instance makes the group rebalance; one that comes back then does not."""
    group = Group(ask)
    first = group.stable(instance="a")
    joins = group.join_later(instance="b")
    group.until_rebalance(first, 1)
    group.join(first, instance="a")
    second = joins().member_id
    group.sync(2, first, instance="a", assignments={first: b"1", second: b"2"})
    group.sync(2, second, instance="b")
    again = group.join(instance="b").member_id
    group.sync(2, again, instance="b")
    group.describe()


@scenario
def static_id_and_stranger_instance(ask: Ask) -> None:
    """A dynamic member that names an instance is unknown by it."""
    group = Group(ask)
    member = group.stable()
    group.beat(1, member, instance="i")
    group.join(member, instance="i")


@scenario
def static_empty_instance(ask: Ask) -> None:
    """What an empty instance id is taken for."""
    group = Group(ask)
    group.join(instance="", version=5)
