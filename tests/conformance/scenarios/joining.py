"""JoinGroup and SyncGroup of dynamic members: how a group rebalances."""

from __future__ import annotations

from moldau.core.protocol.messages.join_group import JoinGroupResponse
from tests.conformance.asking import STALL_MS, Ask, scenario, waiting
from tests.conformance.members import RANGE, STICKY, Group

CHANGED = (("range", b"\0\0\0\0\0\0\xff\xff\xff\xff"),)


@scenario
def join_gets_an_id_first(ask: Ask) -> None:
    """From version 4 on a member without an id is given one and asked to come again."""
    group = Group(ask)
    for version in (4, 6, 7, 9):
        group.join(version=version)


@scenario
def join_at_once_in_old_versions(ask: Ask) -> None:
    """Below version 4 a member without an id is in at once."""
    for version in range(4):
        Group(ask, f"v{version}").join(version=version)


@scenario
def join_first_member_leads(ask: Ask) -> None:
    """The first member leads generation 1 and gets the list of members."""
    group = Group(ask)
    group.enter()
    group.describe()


@scenario
def join_with_an_unknown_id(ask: Ask) -> None:
    """An id that nobody was given is UNKNOWN_MEMBER_ID, in a group that is there or not."""
    group = Group(ask)
    for version in (0, 3, 6, 7, 9):
        group.join("stranger", version)
    group.stable()
    group.join("stranger")


@scenario
def join_an_empty_group_id(ask: Ask) -> None:
    """A group has a name: the empty one is INVALID_GROUP_ID."""
    group = Group(ask)
    for version in (0, 6, 9):
        group.join(version=version, group="")


@scenario
def join_with_a_session_too_short(ask: Ask) -> None:
    """A session timeout below the smallest allowed is INVALID_SESSION_TIMEOUT."""
    group = Group(ask)
    for timeout in (999, 0, -1):
        group.join(session=timeout)


@scenario
def join_with_a_session_too_long(ask: Ask) -> None:
    """So is one above the largest allowed."""
    group = Group(ask)
    group.join(session=1_800_001)
    group.join(session=1_800_000)


@scenario
def join_without_protocols(ask: Ask) -> None:
    """A member supports a protocol at least: INCONSISTENT_GROUP_PROTOCOL."""
    group = Group(ask)
    group.join(protocols=())
    group.join(protocols=(), version=3)
    group.stable()
    group.join(protocols=())


@scenario
def join_without_a_protocol_type(ask: Ask) -> None:
    """Nor is there a group without a protocol type."""
    Group(ask).join(kind="")
    Group(ask).join(kind="", version=2)


@scenario
def join_with_another_protocol_type(ask: Ask) -> None:
    """All members have the group's protocol type."""
    group = Group(ask)
    group.stable()
    group.join(kind="connect")
    group.join(kind="connect", version=3)


@scenario
def join_without_a_common_protocol(ask: Ask) -> None:
    """A member that shares no protocol with all others is refused."""
    group = Group(ask)
    group.stable()
    group.join(protocols=STICKY)


@scenario
def join_chooses_the_common_protocol(ask: Ask) -> None:
    """The protocol that all support and most prefer is chosen."""
    group = Group(ask)
    first = group.enter(protocols=(*RANGE, *STICKY)).member_id
    _, joins = group.newcomer(protocols=STICKY)
    group.until_rebalance(first, 1)
    group.join(first, protocols=(*RANGE, *STICKY))
    joins()
    group.describe()


@scenario
def join_of_another_kind_of_group(ask: Ask) -> None:
    """Groups that are no consumers rebalance the same way."""
    group = Group(ask)
    protocols = (("default", b"worker"),)
    member = group.enter(kind="connect", protocols=protocols).member_id
    group.sync(1, member, kind="connect", protocol="default", assignments={member: b"tasks"})
    group.describe()


@scenario
def join_second_member(ask: Ask) -> None:
    """A second member makes the group rebalance into generation 2, and only the leader sees the members."""
    group = Group(ask)
    first = group.stable()
    group.join(first)
    _, joins = group.newcomer()
    group.until_rebalance(first, 2)
    group.describe()
    group.join(first)
    joins()
    group.describe()


@scenario
def join_rebalance_states(ask: Ask) -> None:
    """Heartbeats, syncs and commits while the group waits for its members."""
    group = Group(ask)
    first = group.stable()
    second, joins = group.newcomer()
    group.until_rebalance(first, 1)
    group.beat(1, first)
    group.sync(1, first)
    group.commit((0, 5, ""), generation=1, member=first)
    group.beat(1, second)
    group.join(first)
    joins()


@scenario
def join_completing_states(ask: Ask) -> None:
    """Heartbeats and commits while the group waits for its leader's assignment."""
    group = Group(ask)
    member = group.enter().member_id
    group.describe()
    group.beat(1, member)
    group.commit((0, 5, ""), generation=1, member=member)
    group.commit((0, 5, ""), generation=1, member=member, version=5)
    group.commit((0, 5, ""))
    group.describe()


@scenario
def join_again_while_completing(ask: Ask) -> None:
    """A member that joins again unchanged before the sync gets the same generation."""
    group = Group(ask)
    member = group.enter().member_id
    group.join(member)
    group.join(member)


@scenario
def join_again_changed_while_completing(ask: Ask) -> None:
    """A member that joins again with other metadata before the sync starts a new generation."""
    group = Group(ask)
    member = group.enter().member_id
    group.join(member, protocols=CHANGED)


@scenario
def join_again_as_leader_when_stable(ask: Ask) -> None:
    """The leader that joins again starts a rebalance even unchanged."""
    group = Group(ask)
    member = group.stable()
    group.join(member)


@scenario
def join_again_as_follower_when_stable(ask: Ask) -> None:
    """A follower that joins again unchanged gets the current generation; with a change it starts a rebalance."""
    group = Group(ask)
    first, second = two_members(group)
    group.join(second)
    joins = group.join_later(second, protocols=CHANGED)
    group.until_rebalance(first, 2)
    group.join(first)
    joins()


def two_members(group: Group) -> tuple[str, str]:
    """A stable group of two in generation 2 (noted)."""
    first = group.stable()
    second, joins = group.newcomer()
    group.until_rebalance(first, 1)
    group.join(first)
    joins()
    group.sync(2, first, assignments={first: b"half", second: b"other half"})
    group.sync(2, second)
    return first, second


@scenario
def join_two_members_settle(ask: Ask) -> None:
    """Both members get their part of the leader's assignment."""
    group = Group(ask)
    two_members(group)
    group.describe()


@scenario
def sync_of_a_follower_waits(ask: Ask) -> None:
    """A follower's sync waits for the leader's assignment."""
    group = Group(ask)
    first = group.stable()
    second, joins = group.newcomer()
    group.until_rebalance(first, 1)
    group.join(first)
    joins()
    synced = group.sync_later(2, second)
    group.sync(2, first, assignments={first: b"1", second: b"2"})
    synced()


@scenario
def sync_waits_until_the_next_rebalance(ask: Ask) -> None:
    """A sync that waits is told when the group rebalances again."""
    group = Group(ask)
    first = group.stable()
    second, joins = group.newcomer()
    group.until_rebalance(first, 1)
    group.join(first)
    joins()
    synced = group.sync_later(2, second)
    rejoins = group.join_later(first, protocols=CHANGED)
    synced()
    group.join(second)
    rejoins()


@scenario
def sync_without_an_assignment(ask: Ask) -> None:
    """A member that the leader forgot gets empty bytes; assignments for strangers are ignored."""
    group = Group(ask)
    member = group.enter().member_id
    group.sync(1, member, assignments={"stranger": b"x"})
    group.describe()


@scenario
def sync_again_when_stable(ask: Ask) -> None:
    """A sync in a stable group returns what was assigned, and changes nothing."""
    group = Group(ask)
    member = group.stable()
    group.sync(1, member)
    group.sync(1, member, assignments={member: b"more"})
    group.sync(1, member, version=0)


@scenario
def sync_unknown_group(ask: Ask) -> None:
    """A group that is not there: UNKNOWN_MEMBER_ID."""
    for version in range(6):
        Group(ask).sync(1, "m", version)


@scenario
def sync_unknown_member(ask: Ask) -> None:
    """A member that is not there: UNKNOWN_MEMBER_ID."""
    group = Group(ask)
    group.stable()
    group.sync(1, "stranger")
    group.sync(9, "stranger")


@scenario
def sync_wrong_generation(ask: Ask) -> None:
    """Another generation than the group's: ILLEGAL_GENERATION."""
    group = Group(ask)
    member = group.stable()
    for generation in (0, 2, -1):
        group.sync(generation, member)


@scenario
def sync_wrong_protocol(ask: Ask) -> None:
    """From version 5 on type and name of the protocol are compared."""
    group = Group(ask)
    member = group.stable()
    group.sync(1, member, kind="connect")
    group.sync(1, member, protocol="sticky")
    group.sync(1, member, protocol=None)
    group.sync(1, member, kind=None)
    group.sync(1, "stranger", kind="connect")


@scenario
def sync_in_an_empty_group(ask: Ask) -> None:
    """Nobody syncs in an empty group."""
    group = Group(ask)
    member = group.stable()
    group.leave((member, None))
    group.sync(2, member)


@scenario
def sync_an_empty_group_id(ask: Ask) -> None:
    """Syncing with the empty group id."""
    group = Group(ask)
    group.sync(1, "m", group="")


@scenario
def join_with_a_pending_id(ask: Ask) -> None:
    """A member that was given an id and did not come back is unknown to everything but join and leave."""
    group = Group(ask)
    pending = group.join().member_id
    group.describe()
    group.beat(1, pending)
    group.sync(1, pending)
    group.commit((0, 1, ""), generation=1, member=pending)
    group.leave((pending, None))
    group.join(pending)


@scenario
def join_pending_id_as_an_instance(ask: Ask) -> None:
    """A pending id that comes back with an instance id."""
    group = Group(ask)
    pending = group.join().member_id
    group.join(pending, instance="i")


@scenario
def join_leader_goes(ask: Ask) -> None:
    """When the leader leaves, the other member leads the next generation."""
    group = Group(ask)
    first, second = two_members(group)
    group.leave((first, None))
    group.beat(2, second)
    group.join(second)
    group.describe()


@waiting
def join_rebalance_without_the_slow(ask: Ask) -> None:
    """Who does not come back within the rebalance timeout is out."""
    group = Group(ask)
    slow = {"rebalance": STALL_MS}
    first = group.enter(**slow).member_id
    group.sync(1, first, assignments={first: b"all"})
    _, joins = group.newcomer(**slow)
    joins()
    group.beat(1, first)
    group.describe()


@scenario
def join_sync_never_comes(ask: Ask) -> None:
    """Members that do not sync within the rebalance timeout are dropped."""
    group = Group(ask)
    member = group.enter(rebalance=700).member_id
    group.until_state("Empty")
    group.beat(1, member)
    group.describe()


@scenario
def join_old_version_without_rebalance_timeout(ask: Ask) -> None:
    """Version 0 has no rebalance timeout: the session timeout counts."""
    group = Group(ask)
    member = group.join(version=0).member_id
    group.sync(1, member, 0, assignments={member: b"all"})
    group.describe(0)


@scenario
def join_client_id_names_the_member(ask: Ask) -> None:
    """A member id begins with its client's id, which describe tells too."""
    group = Group(ask)
    wire = ask.another("some client")
    given = group.join(wire=wire)
    group.join(given.member_id, wire=wire)
    group.describe()


@scenario
def join_generations_go_on_after_empty(ask: Ask) -> None:
    """A group that was empty goes on counting its generations."""
    group = Group(ask)
    member = group.stable()
    group.leave((member, None))
    group.describe()
    group.enter()


@scenario
def join_empty_group_with_another_type(ask: Ask) -> None:
    """An empty group takes whatever type the next member has."""
    group = Group(ask)
    member = group.stable()
    group.leave((member, None))
    group.enter(kind="connect")
    group.describe()


@scenario
def join_metadata_untouched(ask: Ask) -> None:
    """The leader gets every member's metadata byte for byte, whatever it is."""
    group = Group(ask)
    group.enter(kind="connect", protocols=(("default", b"\xff\0junk"),))
    group.describe()


@waiting
def join_consumer_with_junk_metadata(ask: Ask) -> None:
    """A consumer whose subscription cannot be read."""
    group = Group(ask)
    given = group.join(protocols=(("range", b"\xff\0junk"),)).member_id
    wire = ask.another()
    sent = wire.send(group.join_request(given, protocols=(("range", b"\xff\0junk"),)), 9)
    ask.note_if_answered(wire, sent, JoinGroupResponse, 9, "JoinGroup")
