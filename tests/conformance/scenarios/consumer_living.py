"""ConsumerGroupHeartbeat: how members of KIP-848 groups live together, and leave."""

from __future__ import annotations

from tests.conformance.asking import STALL_MS, Ask, Topic, scenario, waiting
from tests.conformance.consumers import AWAY, LEAVES, ME, Consumers

OTHER = "member-b"
NOWHERE = Topic("nowhere", b"\1" * 16)


@scenario
def consumer_lives(ask: Ask) -> None:
    """A heartbeat without news is answered without any; one that says everything is told everything."""
    group = Consumers(ask)
    epoch = group.come().member_epoch
    everything = {group.topic: [0, 1, 2, 3]}
    for version in (0, 1):
        group.alive(ME, epoch, version)
        group.alive(ME, epoch, version, owned=everything)
        group.alive(ME, epoch, version, owned=everything, topics=[group.topic.name], rebalance=30_000)


@scenario
def consumer_of_an_unknown_group(ask: Ask) -> None:
    """Only who comes makes a group."""
    group = Consumers(ask)
    for epoch in (1, LEAVES, AWAY, -3):
        group.alive(ME, epoch)
        group.alive(ME, epoch, instance="one")


@scenario
def consumer_unknown_to_its_group(ask: Ask) -> None:
    """A stranger has no heartbeat and cannot leave."""
    group = Consumers(ask)
    epoch = group.come().member_epoch
    for each in (epoch, epoch + 1, LEAVES):
        group.alive(OTHER, each)


@scenario
def consumer_with_a_wrong_epoch(ask: Ask) -> None:
    """An epoch beyond the member's fences it; the one before is let through for who missed an answer."""
    group = Consumers(ask)
    other = group.new_topic(2, "other")
    epoch = group.settled(ME)[ME]
    group.alive(ME, epoch + 1)
    everything = {group.topic: [0, 1, 2, 3]}
    later = group.changed(epoch, everything, topics=[group.topic.name, other.name])
    assert later > epoch
    group.alive(ME, epoch, owned=everything)
    group.alive(ME, epoch)
    group.alive(ME, epoch, owned={group.topic: [0]})
    group.alive(ME, epoch - 1, owned={})


@scenario
def waiting_consumer_comes_late_twice(ask: Ask) -> None:
    """Who waits for partitions may miss the answer with its new epoch once, not twice."""
    group = Consumers(ask)
    other = group.new_topic(1, "other")
    group.come()
    epoch = group.come(OTHER, topics=[other.name]).member_epoch
    group.alive(OTHER, epoch, owned={other: [0]}, topics=[group.topic.name, other.name])
    for _ in range(3):
        group.alive(OTHER, epoch, owned={other: [0]})


@scenario
def consumer_comes_late_after_what_it_waited_for(ask: Ask) -> None:
    """Partitions that come later within an epoch make the epoch before too old."""
    group = Consumers(ask)
    other = group.new_topic(1, "other")
    first = group.come()
    epoch = group.come(OTHER, topics=[other.name]).member_epoch
    now = group.alive(OTHER, epoch, owned={other: [0]}, topics=[group.topic.name, other.name]).member_epoch
    told = group.alive(ME, first.member_epoch, owned={group.topic: [0, 1, 2, 3]})
    group.alive(ME, first.member_epoch, owned={group.topic: told.assignment.topic_partitions[0].partitions})
    group.alive(OTHER, now, owned={other: [0]})
    group.alive(OTHER, epoch, owned={other: [0]})


@scenario
def consumer_comes_late_while_it_gives_up(ask: Ask) -> None:
    """Who was told to give something up knows its epoch."""
    group = Consumers(ask)
    other = group.new_topic(2, "other")
    everything = {group.topic: [0, 1, 2, 3]}
    epoch = group.changed(group.settled(ME)[ME], everything, topics=[group.topic.name, other.name])
    group.come(OTHER)
    group.alive(ME, epoch, owned={**everything, other: [0, 1]})
    group.alive(ME, epoch - 1, owned={})


@scenario
def static_consumer_comes_late_after_its_return(ask: Ask) -> None:
    """An instance that is back under another id has no epoch before this one."""
    group = Consumers(ask)
    epoch = group.settled(ME, instance="one")[ME]
    later = group.changed(epoch, {group.topic: [0, 1, 2, 3]}, topics=[group.new_topic(2, "other").name], instance="one")
    group.alive(ME, AWAY, instance="one")
    back = group.come(OTHER, instance="one").member_epoch
    assert later <= back
    for each in range(1, back + 1):
        group.alive(OTHER, each, instance="one", owned={})


@scenario
def consumer_says_it_owns_what_is_not_its(ask: Ask) -> None:
    """Whatever a member that is at rest says it owns, nothing is given or taken."""
    group = Consumers(ask)
    epoch = group.come().member_epoch
    group.alive(ME, epoch, owned={group.topic: [0, 1, 2, 3, 9]})
    group.alive(ME, epoch, owned={NOWHERE: [0]})
    group.alive(ME, epoch, owned={})


@scenario
def consumer_leaves(ask: Ask) -> None:
    """Who leaves is gone at once, and the group is empty."""
    group = Consumers(ask)
    group.come()
    group.alive(ME, LEAVES)
    group.alive(ME, LEAVES)
    group.describe_consumers()


@scenario
def consumer_leaves_in_the_old_form(ask: Ask) -> None:
    """Leaving is the same in version 0."""
    group = Consumers(ask)
    group.come(version=0)
    group.alive(ME, LEAVES, 0)


@scenario
def static_consumer_leaves_for_good(ask: Ask) -> None:
    """A static member that leaves for good keeps no place."""
    group = Consumers(ask)
    group.come(instance="one")
    group.alive(ME, LEAVES, instance="one")
    group.describe_consumers()
    group.come(OTHER, instance="one")


@scenario
def second_consumer_waits_for_what_the_first_gives_up(ask: Ask) -> None:
    """Partitions change hands one step after the other: told to give up, given up, given."""
    group = Consumers(ask)
    first = group.come()
    second = group.come(OTHER)
    group.describe_consumers()
    told = group.alive(ME, first.member_epoch)
    group.describe_consumers()
    group.alive(OTHER, second.member_epoch)
    kept = {group.topic: told.assignment.topic_partitions[0].partitions} if told.assignment else {}
    group.alive(ME, first.member_epoch, owned=kept)
    group.describe_consumers()
    group.alive(OTHER, second.member_epoch)
    group.describe_consumers()


@scenario
def consumer_gives_up_too_little(ask: Ask) -> None:
    """Who still owns what it was told to give up stays in its epoch."""
    group = Consumers(ask)
    first = group.come()
    group.come(OTHER)
    everything = {group.topic: [0, 1, 2, 3]}
    group.alive(ME, first.member_epoch, owned=everything)
    group.alive(ME, first.member_epoch, owned=everything)
    group.alive(ME, first.member_epoch)
    group.describe_consumers()


@scenario
def consumer_never_gives_up(ask: Ask) -> None:
    """Who does not give up in the time it asked for is out, and the other gets all."""
    group = Consumers(ask)
    first = group.come(rebalance=300)
    group.silently(OTHER, 0, topics=[group.topic.name], owned={}, rebalance=30_000)
    group.alive(ME, first.member_epoch)
    ask.until("the first is out", lambda: len(group.seen().groups[0].members) == 1)
    group.alive(ME, first.member_epoch)
    group.settled(OTHER)
    group.describe_consumers()


@waiting
def consumer_is_not_heard_of(ask: Ask) -> None:
    """Who is silent for longer than the group's session is out."""
    group = Consumers(ask)
    epoch = group.come().member_epoch
    group.configure(ME, epoch, consumer_session_timeout_ms=str(STALL_MS), consumer_heartbeat_interval_ms="500")
    ask.until("the member is out", lambda: not group.seen().groups[0].members)
    group.alive(ME, epoch)
    group.describe_consumers()


@scenario
def consumers_interval_of_the_group(ask: Ask) -> None:
    """A group's own settings tell its members how often to be heard."""
    group = Consumers(ask)
    epoch = group.come().member_epoch
    group.configure(ME, epoch, consumer_heartbeat_interval_ms="1234")
    group.alive(ME, epoch)


@scenario
def consumer_wants_another_topic(ask: Ask) -> None:
    """A change of topics is a new epoch: what is not wanted any more is given up first."""
    group = Consumers(ask)
    other = group.new_topic(2, "other")
    epoch = group.come().member_epoch
    group.alive(ME, epoch, topics=[other.name])
    group.describe_consumers()
    group.alive(ME, epoch, owned={})
    group.describe_consumers()


@scenario
def consumer_wants_the_same_again(ask: Ask) -> None:
    """Saying the same again changes nothing, in whatever order."""
    group = Consumers(ask)
    other = group.new_topic(2, "other")
    epoch = group.come(topics=[group.topic.name, other.name]).member_epoch
    group.alive(ME, epoch, topics=[other.name, group.topic.name])
    group.describe_consumers()


@scenario
def consumer_changes_its_assignor(ask: Ask) -> None:
    """Another assignor is used from the next assignment on, and makes none; an unknown one is refused."""
    group = Consumers(ask)
    epoch = group.come().member_epoch
    group.alive(ME, epoch, assignor="range")
    group.describe_consumers()
    group.alive(ME, epoch, assignor="nonsense")


@scenario
def consumer_changes_its_rack_and_timeout(ask: Ask) -> None:
    """Neither a new rebalance timeout nor a new rack makes an epoch; the rack is described."""
    group = Consumers(ask)
    epoch = group.come().member_epoch
    group.alive(ME, epoch, rebalance=60_000)
    group.alive(ME, epoch, rack="rack-2")
    group.describe_consumers()


@scenario
def consumers_topic_grows(ask: Ask) -> None:
    """New partitions of a topic are assigned."""
    group = Consumers(ask)
    epoch = group.come().member_epoch
    group.grow(6)
    ask.until("they are assigned", lambda: group.silently(ME, epoch).member_epoch > epoch)
    group.describe_consumers()


@scenario
def consumers_topic_goes(ask: Ask) -> None:
    """Partitions of a deleted topic are taken away."""
    group = Consumers(ask)
    other = group.new_topic(2, "other")
    epoch = group.come(topics=[group.topic.name, other.name]).member_epoch
    ask.delete(other)
    ask.until("the member is told", lambda: group.silently(ME, epoch).assignment is not None)
    group.alive(ME, epoch, owned={group.topic: [0, 1, 2, 3]})
    group.describe_consumers()


@scenario
def three_consumers_share(ask: Ask) -> None:
    """Everyone who stays gets an equal share when another leaves."""
    group = Consumers(ask, partitions=6)
    epochs = group.settled(ME, OTHER, "member-c")
    ask.note("shares", shares(group))
    group.alive("member-c", LEAVES)
    for member in (ME, OTHER):
        group.silently(member, epochs[member])
    ask.until("two share", lambda: list(shares(group).values()) == [3, 3])
    ask.note("shares", shares(group))


def shares(group: Consumers) -> dict[str, int]:
    (described,) = group.seen().groups
    return {
        member.member_id: sum(len(each.partitions) for each in member.assignment.topic_partitions)
        for member in sorted(described.members, key=lambda member: member.member_id)
    }


@scenario
def two_consumers_of_ranges(ask: Ask) -> None:
    """The range assignor gives the same partitions of equal topics to the same member, in the order of their ids."""
    group = Consumers(ask)
    other = group.new_topic(4, "other")
    group.settled(ME, OTHER, assignor="range", topics=[group.topic.name, other.name])
    group.describe_consumers()
