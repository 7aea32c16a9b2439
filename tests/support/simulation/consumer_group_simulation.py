"""KIP-848 groups under random members, a random log and random crashes, from a seed: `simulate(seed, steps)`.

Members of both protocols come, leave, fall silent, die and return under the same instance; their answers get lost,
they ask twice, and in some worlds old heartbeats arrive late. Topics grow, come and go. The log commits late and loses
what is not committed, and the process dies. Whatever happens:

- no partition has two owners;
- nobody reads what the group does not know to be theirs (but for worlds with late heartbeats: they have no numbers, so
  an old one cannot be told from a new one, and only commits are fenced);
- epochs do not go back, and no member is ahead of the group;
- a shard made from the log has what the live one has;
- left alone, the group comes to rest, with every partition read by one member who wants its topic.
"""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group.assignors import Partitions
from moldau.core.coordinators.group.config import GroupConfig
from moldau.core.coordinators.group.consumer.group import ConsumerGroup
from moldau.core.coordinators.group.consumer.requests import ConsumerHeartbeatParams, ConsumerHeartbeatResult
from moldau.core.coordinators.group.shard import GroupShard
from moldau.core.metadata.topics.topic_creation import NewTopic
from tests.support.coordinators.classic_groups import GROUP, Asked
from tests.support.coordinators.consumer_groups import Consumers
from tests.support.metadata.images import with_topics
from tests.support.wire.classic_consumer import ClassicConsumer

SIZES = {"t": 4, "u": 3, "v": 2}
MEMBERS_MAX = 7
REST_ROUNDS = 150


def simulate(seed: int, steps: int = 150, *, briefly: bool = False) -> None:
    """One world from its seed. Raises AssertionError when a rule is broken.

    `briefly`: it ends as soon as it has come to rest, instead of seeing that it stays so.
    """
    World(seed).run(steps, briefly=briefly)


class Reader:
    """A member of the new protocol, as a client runs it. `reads` is what it fetches from."""

    def __init__(self, world: World, member_id: str, instance: str | None, wants: dict[str, Any]) -> None:
        self.world = world
        self.member_id = member_id
        self.instance = instance
        self.wants = wants
        self.epoch = 0
        self.reads: Partitions = {}
        self.told: Partitions | None = None  # an assignment it has heard of and not carried out yet
        self.says_all = True
        self.asked: Asked | None = None

    def act(self) -> None:
        """Hear the last answer, if it is there; carry out what it says; send a heartbeat."""
        if self.asked is not None:
            if self.asked.waits:
                return
            asked = self.asked
            self.asked = None
            self.hear(asked)
            if self not in self.world.readers:
                return
        says_owned = self.says_all or self.told is not None
        if self.told is not None:
            self.reads = self.told
            self.told = None
        said: dict[str, Any] = {"owned": self.reads} if says_owned else {}
        if self.says_all:
            said |= {**self.wants, "rebalance_timeout_ms": 20_000}
        self.says_all = False
        self.asked = self.world.send(self, self.epoch, said)

    def hear(self, asked: Asked) -> None:
        answer = asked.answer
        if not isinstance(answer, ConsumerHeartbeatResult):
            self.says_all = True  # the coordinator is elsewhere, or lost what it had appended
        elif answer.error in (ErrorCode.FENCED_MEMBER_EPOCH, ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.GROUP_ID_NOT_FOUND):
            self.epoch = 0
            self.reads = {}
            self.told = None
            self.says_all = True
        elif answer.error is ErrorCode.FENCED_INSTANCE_ID:
            self.world.readers.remove(self)  # another has its instance: it gives up for good
        elif answer.error is not ErrorCode.NONE:
            assert self.epoch == 0, answer  # its instance is taken, or there is no room: it tries again
            self.says_all = True
        else:
            self.epoch = answer.epoch
            self.told = answer.assignment if answer.assignment is not None else self.told

    def loses_its_answer(self) -> None:
        if self.asked is not None:
            self.asked = None
            self.says_all = True

    def all_reads(self) -> set[tuple[bytes, int]]:
        return {(topic_id, index) for topic_id, each in self.reads.items() for index in each}


class World:
    """One group, its members, its log."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.has_late_heartbeats = self.random.random() < 0.3
        self.sizes = dict(SIZES)
        self.consumers = Consumers(
            *self.topics(),
            commits_by_itself=False,
            consumer_assignment_interval_ms=self.random.choice([0, 1000]),
            consumer_max_size=self.random.choice([4, 100]),
            offsets_retention_check_interval_ms=10**12,
        )
        self.readers: list[Reader] = []
        self.classics: list[ClassicConsumer] = []
        self.old_heartbeats: list[ConsumerHeartbeatParams] = []
        self.made = 0
        self.remade: set[str] = set()  # topics of another id than when classic members heard of them
        self.newest: tuple[ConsumerGroup | None, int] = (None, 0)  # the group's epoch when it was last looked at
        self.moves = [
            (50, self.someone_acts),
            (6, self.someone_comes),
            (2, self.a_classic_member_comes),
            (10, self.time_passes),
            (14, self.log_commits),
            (4, self.an_answer_gets_lost),
            (2, self.someone_leaves),
            (2, self.someone_dies),
            (2, self.an_instance_restarts),
            (2, self.topics_change),
            (2, self.someone_wants_something_else),
            (2, self.an_old_heartbeat_arrives),
            (1, self.log_loses),
            (1, self.process_dies),
        ]

    def run(self, steps: int, *, briefly: bool) -> None:
        weights = [weight for weight, _ in self.moves]
        for step in range(steps):
            self.random.choices([move for _, move in self.moves], weights)[0]()
            self.check()
            if step % 25 == 0:
                self.check_replay()
        self.come_to_rest(briefly=briefly)

    def topics(self) -> list[NewTopic]:
        return [NewTopic(name, size, 1) for name, size in self.sizes.items()]

    def everyone(self) -> list[Reader | ClassicConsumer]:
        return [*self.readers, *self.classics]

    # What happens

    def wishes(self) -> dict[str, Any]:
        if self.random.random() < 0.25:
            return {"topics": frozenset(), "regex": self.random.choice(["[tu]", ".*", "nothing"])}
        names = self.random.choice([("t",), ("t", "u"), ("u", "v"), ("t", "u", "v"), ("absent",)])
        return {"topics": frozenset(names), "regex": ""}

    def someone_comes(self) -> None:
        if len(self.readers) + len(self.classics) < MEMBERS_MAX:
            instance = f"i{self.random.randrange(3)}" if self.random.random() < 0.3 else None
            self.made += 1
            self.readers.append(Reader(self, f"m{self.made}", instance, self.wishes()))

    def a_classic_member_comes(self) -> None:
        if len(self.readers) + len(self.classics) < MEMBERS_MAX:
            topics = self.random.choice([("t",), ("t", "u")])
            cooperative = self.random.random() < 0.5
            self.classics.append(
                ClassicConsumer(self.consumers, *topics, is_cooperative=cooperative, session=30_000, rebalance=20_000)
            )

    def someone_acts(self) -> None:
        everyone = self.everyone()
        if everyone:
            self.random.choice(everyone).act()

    def send(self, reader: Reader, epoch: int, said: dict[str, Any]) -> Asked:
        ask = ConsumerHeartbeatParams(
            group_id=GROUP, member_id=reader.member_id, epoch=epoch, instance_id=reader.instance, **said
        )
        self.old_heartbeats.append(ask)
        return Asked(self.consumers.coordinator.consumer_heartbeat(ask))

    def an_old_heartbeat_arrives(self) -> None:
        if self.has_late_heartbeats and self.old_heartbeats:
            self.consumers.coordinator.consumer_heartbeat(self.random.choice(self.old_heartbeats[-10:]))

    def an_answer_gets_lost(self) -> None:
        if self.readers:
            self.random.choice(self.readers).loses_its_answer()

    def someone_leaves(self) -> None:
        if self.readers:
            reader = self.readers.pop(self.random.randrange(len(self.readers)))
            epoch = -2 if reader.instance is not None and self.random.random() < 0.5 else -1
            self.send(reader, epoch, {})

    def someone_dies(self) -> None:
        everyone: list[Any] = self.random.choice([self.readers, self.classics])
        if everyone:
            everyone.pop(self.random.randrange(len(everyone)))

    def an_instance_restarts(self) -> None:
        static = [reader for reader in self.readers if reader.instance is not None]
        if static:
            reader = self.random.choice(static)
            self.readers.remove(reader)
            self.send(reader, -2, {})
            self.made += 1
            self.readers.append(Reader(self, f"m{self.made}", reader.instance, reader.wants))

    def someone_wants_something_else(self) -> None:
        if self.readers:
            reader = self.random.choice(self.readers)
            reader.wants = self.wishes()
            reader.says_all = True

    def topics_change(self) -> None:
        name = self.random.choice(list(SIZES))
        size = self.sizes.pop(name, 0)
        if not size or self.random.random() < 0.8:
            self.sizes[name] = min(size + 1, 6)
        if not size:
            self.remade.add(name)
        self.learn_topics()

    def learn_topics(self) -> None:
        before = self.consumers.image
        made = with_topics(*self.topics())
        by_name = {}
        for name, topic in made.topics_by_name.items():
            known = before.topics_by_name.get(name)
            self.made += known is None
            by_name[name] = topic._replace(id=self.made.to_bytes(16, "big") if known is None else known.id)
        by_id = {topic.id: topic for topic in by_name.values()}
        self.consumers.learn(replace(made, topics_by_name=by_name, topics_by_id=by_id))

    def time_passes(self) -> None:
        self.consumers.wait(self.random.choice([1, 500, 1000, 5000, 12_000]))

    def log_commits(self) -> None:
        for log in self.consumers.logs:
            log.commit()

    def log_loses(self) -> None:
        self.consumers.log.lose()

    def process_dies(self) -> None:
        self.consumers.restart()
        for member in self.everyone():
            if member.asked is not None and member.asked.waits:
                member.asked = None
                if isinstance(member, Reader):
                    member.says_all = True

    # What must hold

    def shard(self) -> GroupShard | None:
        return self.consumers.coordinator._runtime._slots[0].shard

    def group(self) -> ConsumerGroup | None:
        shard = self.shard()
        return None if shard is None else shard.consumers.by_id.get(GROUP)

    def check(self) -> None:
        group = self.group()
        if group is None:
            return
        assert GROUP not in self.consumers.shard().groups, "one group of two kinds"
        held: dict[tuple[bytes, int], str] = {}
        for member_id, standing in group.assignments.items():
            assert member_id in group.subscriptions, "partitions of nobody"
            assert standing.epoch <= group.target_epoch.epoch <= group.epoch, "ahead of the group"
            for epochs in (standing.assigned, standing.revoking):
                for topic_id, partitions in epochs.items():
                    for index in partitions:
                        owner = held.setdefault((topic_id, index), member_id)
                        assert owner == member_id, f"{index} has two owners: {owner}, {member_id}"
        assert group.owners == held
        assert all(group.subscriptions[member].instance_id == name for name, member in group.instances.items())
        if not self.has_late_heartbeats:
            self.check_readers(group, held)
        self.check_epoch(group)

    def check_readers(self, group: ConsumerGroup, held: dict[tuple[bytes, int], str]) -> None:
        for reader in self.readers:
            if reader.member_id in group.subscriptions:
                strange = [place for place in reader.all_reads() if held.get(place) != reader.member_id]
                assert not strange, f"{reader.member_id} reads what is {[held.get(place) for place in strange]}'s"
        names = {topic.id: name for name, topic in self.consumers.image.topics_by_name.items()}
        for classic in self.classics:
            if classic.member_id in group.subscriptions:
                mine = {(names.get(place[0]), place[1]) for place in held if held[place] == classic.member_id}
                # It knows topics by their names only: one that is gone, or is another by now, says nothing.
                gone = {place for place in classic.partitions if place[0] in self.remade or place[0] not in self.sizes}
                assert set(classic.partitions) - gone <= mine, "a classic member reads what is another's"

    def check_epoch(self, group: ConsumerGroup) -> None:
        known, newest = self.newest
        assert known is not group or group.epoch >= newest, "the group's epoch went back"
        self.newest = (group, group.epoch)

    def check_replay(self) -> None:
        live = self.shard()
        if live is None:
            return
        fresh = GroupShard(GroupConfig(), lambda: "")
        for _, batch in self.consumers.log.stored:
            fresh.load(batch)
        assert fresh.groups.keys() == live.groups.keys()
        assert fresh.consumers.by_id.keys() == live.consumers.by_id.keys()
        for group_id, group in live.consumers.by_id.items():
            assert durable(fresh.consumers.by_id[group_id]) == durable(group)

    def come_to_rest(self, *, briefly: bool) -> None:
        """Nothing happens any more but heartbeats and time."""
        self.consumers.log.commits_by_itself = True
        if self.has_late_heartbeats:  # what an old heartbeat was answered, nobody has heard
            for reader in self.readers:
                reader.says_all = True
        to_look = list(self.classics)  # at the topics, as clients do: in a classic group only that finds new ones
        for round_ in range(REST_ROUNDS):
            for classic in [each for each in to_look if each.next == "beat"]:
                classic.next = "join"
                to_look.remove(classic)
            self.log_commits()
            for member in self.everyone():
                member.act()
            self.consumers.wait(1000)
            self.check()
            if briefly and round_ % 10 == 9 and self.rests():
                break
        self.check_replay()
        self.check_rest()

    def rests(self) -> bool:
        try:
            self.check_rest()
        except AssertionError:
            return False
        return True

    def check_rest(self) -> None:
        image = self.consumers.image
        group = self.group()
        members = {} if group is None else group.subscriptions
        read: list[tuple[str, int]] = []
        wanted: set[str] = set()
        names = {topic.id: name for name, topic in image.topics_by_name.items()}
        for reader in self.readers:
            if reader.member_id in members and group is not None:
                read += [(names[topic_id], index) for topic_id, index in reader.all_reads() if topic_id in names]
                wanted |= group.topics_of(members[reader.member_id])
        for classic in self.classics:
            if classic.next == "beat":
                read += [place for place in classic.partitions if place[0] in image.topics_by_name]
                wanted |= set(classic.topics)
        everything = {(name, index) for name in wanted & self.sizes.keys() for index in range(self.sizes[name])}
        assert sorted(read) == sorted(everything), "not every partition is read, or not by one"
        if group is not None and members:
            assert group.state.value == "Stable", group.state
            assert not any(standing.revoking for standing in group.assignments.values())


def durable(group: ConsumerGroup) -> tuple[Any, ...]:
    """All that must be in the log."""
    state = (group.epoch, group.topics_hash, group.target, group.target_epoch, group.regexes, group.owners)
    return (*state, group.subscriptions, group.assignments, group.instances)
