"""A metadata quorum of several nodes in one process, from a seed: the real driver and step, everything else made up.

Disks refuse writes, and lose what was not synced, or a part of it. The network delays, drops and doubles messages, and
parts nodes from each other, one way or both. Clocks run at speeds of their own. Processes end and come back, with or
without their power. Voters are static, or in the log; then some of them are added and removed on the way, and a disk is
replaced.

What must hold is checked as it happens (`Broken`): an epoch has one leader; what is committed is never lost or changed;
the high watermark never goes back. Once everything works again, the nodes must agree within a few seconds.
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, cast

from moldau.core.base.errors import CorruptData, ErrorCode, Refusal
from moldau.core.base.executors import DoneCallback, Work
from moldau.core.base.pending import Pending
from moldau.core.log.config import DirectoryConfig
from moldau.core.log.file_names import METADATA_TOPIC
from moldau.core.log.leader_epoch_cache import LeaderEpochCache
from moldau.core.log.log_dirs.log_directory import DirectoryExecutors, LogDirectory
from moldau.core.log.partition_log import PartitionLog
from moldau.core.net.node_client import NodeAddress, RequestFailure, RequestOutcome
from moldau.core.protocol.batch import RecordBatch
from moldau.core.protocol.messages.add_raft_voter import AddRaftVoterRequest, Listener
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse, SupportedFeatureKey
from moldau.core.protocol.messages.remove_raft_voter import RemoveRaftVoterRequest
from moldau.core.quorum import raft_messages, snapshot
from moldau.core.quorum.config import QuorumConfig
from moldau.core.quorum.driver import QuorumDriver
from moldau.core.quorum.entries import LogEntry
from moldau.core.quorum.environment import QuorumEnvironment, QuorumNodes
from moldau.core.quorum.raft import RaftRole
from moldau.core.quorum.raft_messages import METADATA_TOPIC_ID
from moldau.core.quorum.snapshot import SnapshotId
from moldau.core.quorum.voter_changes import FEATURE
from moldau.core.quorum.voters import ReplicaKey, Voter, VoterEndpoint, VoterSet
from tests.support.faults.memory_files import MemoryFiles
from tests.support.metadata.manual_log import ManualLog

LISTENER = "CONTROLLER"
DATA = "/data"
DIRECTORY = f"{DATA}/{METADATA_TOPIC}-0"
CLUSTER = "simulated"

FULL = Refusal(ErrorCode.KAFKA_STORAGE_ERROR, "the disk is full")

# Of messages: some arrive when what they are about is long over.
DELAYS_MS = (*(1,) * 12, *(2, 3) * 4, *(10, 80) * 3, 700)

# Looking at all nodes after every event would take longer than what they do.
LOOK_EVERY = 4

FIRST = SnapshotId(0, 0)

CONFIG = QuorumConfig(snapshot_bytes=2000, fetch_max_bytes=400, fetch_snapshot_max_bytes=150)


class Broken(AssertionError):
    """Something that must hold does not."""


class Machine:
    """A state machine whose state is one number, made of everything committed in its order."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.state = 0
        self.offset = 0  # behind the last entry that is in `state`
        self.appended: list[tuple[int, bytes]] = []
        self.leads = False
        self.loaded = False

    def restore(self, entries: Iterator[LogEntry]) -> None:
        values = [(value, entry.last_offset + 1) for entry in entries for value in entry.values]
        for value, end in values:
            self.state = int(value)
            self.offset = end
        self._node.world.agreed(self.offset, self.state)

    def replay(self, entries: Iterable[LogEntry]) -> None:
        for entry in entries:
            for value in entry.values:
                self._take(value, entry.last_offset + 1)
        self._take_snapshot_when_due()

    def lead(self, epoch: int) -> None:
        self.leads = True
        self._node.world.leads(self._node.id, epoch)

    def follow(self, epoch: int, leader_id: int) -> None:
        self.leads = False
        self.appended = []
        if leader_id >= 0:
            self._node.world.leads(leader_id, epoch)

    def committed(self, offset: int) -> None:
        while self.appended and self.appended[0][0] <= offset:
            end, value = self.appended.pop(0)
            self._take(value, end)
        self._take_snapshot_when_due()

    def _take_snapshot_when_due(self) -> None:
        quorum = self._node.quorum
        if self.loaded and quorum.snapshot_due and self.offset:
            epoch = quorum.log.leader_epochs.epoch_at(self.offset - 1)
            quorum.take_snapshot(SnapshotId(self.offset, epoch), iter([str(self.state).encode()]), 0)

    def failed(self, end_offset: int) -> None:
        self.appended = [each for each in self.appended if each[0] <= end_offset]

    def append(self, value: bytes) -> None:
        end = self._node.quorum.append([value])
        if not isinstance(end, Refusal):
            self.appended.append((end, value))

    def _take(self, value: bytes, end: int) -> None:
        if end <= self.offset:
            raise Broken(f"node {self._node.id} is given offset {end - 1} after {self.offset - 1}")
        self.state = hash((self.state, value))
        self.offset = end
        self._node.world.agreed(end, self.state)


class Log(ManualLog):
    """A log whose writes and syncs take time."""

    def __init__(self, node: Node) -> None:
        super().__init__()
        self._node = node
        self._written = 0
        self._busy = False

    @property
    def written_offset(self) -> int:
        return self._written

    def append(self, batch: bytes, leader_epoch: int, *, internal: bool = False) -> int | Refusal:
        outcome = super().append(batch, leader_epoch, internal=internal)
        if not self._busy:
            self._busy = True
            self._node.later(0, self._write)
        return outcome

    def _write(self) -> None:
        world = self._node.world
        if world.random.random() < world.disk_errors:
            self._busy = False
            self.fail(self._written)  # the disk is full
            return
        self._written = end = self.end_offset
        self._node.later(1 if world.calm else world.random.choice((1, 1, 2, 5, 30, 200)), partial(self._sync, end))
        if self.listener is not None:
            self.listener.on_written()

    def _sync(self, end: int) -> None:
        self._busy = False
        self.synced_offset = max(self.synced_offset, min(end, self.end_offset))
        if self.synced_offset < self.end_offset:
            self._busy = True
            self._node.later(0, self._write)
        if self.listener is not None:
            self.listener.on_synced()

    def truncate_to(self, offset: int) -> None:
        super().truncate_to(offset)
        self._written = min(self._written, self.end_offset)

    def after_crash(self, node: Node, *, power: bool) -> Log:
        """What is left: everything written; after a loss of power some of what was not synced, or nothing of it."""
        left = Log(node)
        kept = [base for base in sorted(self.stored) if base < self._written]
        if power:
            unsynced = [base for base in kept if base >= self.synced_offset]
            lost = node.world.random.randint(0, len(unsynced))
            kept = kept[: len(kept) - lost]
        left.stored = {base: self.stored[base] for base in kept}
        left.start_offset = self.start_offset
        left.end_offset = RecordBatch(self.stored[kept[-1]]).next_offset if kept else self.start_offset
        left.leader_epochs = LeaderEpochCache(list(self.leader_epochs.entries))
        left.leader_epochs.truncate_to(left.end_offset)
        left._written = left.end_offset
        left.synced_offset = min(self.synced_offset, left.end_offset)
        return left

    def sync_recovered(self) -> None:
        """A new process syncs what it found."""
        self._busy = True
        self._node.later(1, partial(self._sync, self.end_offset))


class Clock:
    """A node's clocks: they run at a speed of their own, and the time of day is anything."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.speed = 1.0 if world.calm else world.random.choice((1.0, 1.0, 0.9, 1.1))
        self._wall_ms = world.random.randrange(1 << 40)

    def monotonic_ms(self) -> int:
        return int(self._world.now_ms * self.speed) + 1000

    def wall_ms(self) -> int:
        return self._wall_ms + self.monotonic_ms()


class Node:
    """One node: `quorum` is None while its process is down. `later` runs calls of this process only."""

    def __init__(self, world: World, id: int) -> None:
        self.world = world
        self.id = id
        self.key = ReplicaKey(id, bytes([id]) * 16)
        self.endpoints = (VoterEndpoint(LISTENER, f"node{id}", id),)
        self.auto_join = False
        self.may_join = True
        self.files = MemoryFiles()
        self.clock = Clock(world)
        self.life = 0
        self.up = False
        self._guests: list[tuple[Node, int, Callable[[], None]]] = []  # whose requests came here
        self.log = Log(self)
        self.quorum: QuorumDriver
        self.machine: Machine

    def start(self) -> None:
        self.life += 1
        self.up = True
        log = self.open_log()
        host = QuorumEnvironment(
            self.files,
            self.clock,
            Thread(self),
            partial(self.later, 0),
            links=self,
            after=self._after,
            random=self.world.random.randrange,
            renew=self.renew_log,
            fail=self._fail,
        )
        known = QuorumNodes(CLUSTER, self.world.static, self.world.bootstrap, self.endpoints, LISTENER)
        config = replace(CONFIG, auto_join=self.auto_join)
        self.quorum = QuorumDriver(log, DIRECTORY, host, me=self.key, config=config, nodes=known)
        self.quorum.may_join = lambda: self.may_join
        self.machine = Machine(self)
        self.quorum.load(self.machine)
        self.machine.loaded = True
        self.quorum.start()

    def stop(self, *, power: bool) -> None:
        """End the process. Its connections break; after a loss of power nobody hears of that."""
        guests = self._guests
        self._guests = []
        for asker, life, lost in guests:
            if not power:
                self._answer_later(asker, life, lost)
        self.up = False
        self.life += 1
        self.lose(power=power)

    def later(self, after_ms: float, call: Callable[[], None]) -> None:
        life = self.life

        def alive() -> None:
            if self.life == life:
                call()

        self.world.at(self.world.now_ms + after_ms, alive)

    def _after(self, after_ms: int, call: Callable[[], None]) -> None:
        self.later(after_ms / self.clock.speed, call)

    def _fail(self, why: str) -> None:
        raise Broken(why)

    # The disk; `RealDisk` has another.

    def open_log(self) -> PartitionLog:
        self.log.sync_recovered()
        return cast(PartitionLog, self.log)

    def renew_log(self, offset: int) -> PartitionLog:
        self.log = Log(self)
        self.log.start_offset = self.log.end_offset = self.log.synced_offset = self.log._written = offset
        return cast(PartitionLog, self.log)

    def lose(self, *, power: bool) -> None:
        """The process ended: what was not written is gone; with the power, what was not synced."""
        self.log = self.log.after_crash(self, power=power)

    def reject_appends(self, refusal: Refusal | None) -> None:
        self.log.refusal = refusal

    def replace_disk(self) -> None:
        """The process ended, and its disk is another one now, without anything: so it votes no longer."""
        self.key = ReplicaKey(self.id, self.world.random.randbytes(16))
        self.files = MemoryFiles()
        self.log = Log(self)
        self.auto_join = True

    # Links.

    def send(
        self, to: NodeAddress, request: Any, then: Callable[[RequestOutcome], None], timeout_ms: int, purpose: str = ""
    ) -> None:
        world = self.world
        other = self.world.nodes.get(to.port)
        if other is None:
            self.later(1, partial(then, RequestFailure.REFUSED))
            return
        answered = False

        def answer(outcome: RequestOutcome) -> None:
            nonlocal answered
            if not answered:
                answered = True
                then(outcome)

        def arrive() -> None:
            if not other.up:
                other._answer_later(self, life, partial(answer, RequestFailure.REFUSED))
                return
            other._guests = [*other._guests[-20:], (self, life, partial(answer, RequestFailure.LOST))]
            if isinstance(request, ApiVersionsRequest):
                other.reply(
                    self, life, answer, ApiVersionsResponse(supported_features=[SupportedFeatureKey(FEATURE, 0, 1)])
                )
                return
            response = other.quorum.handle(request, NEWEST[type(request).__name__], to.listener)
            reply = partial(other.reply, self, life, answer)
            if isinstance(response, Pending):
                response.then(reply)
            else:
                reply(response)

        life = self.life
        self.later(timeout_ms, partial(answer, RequestFailure.TIMED_OUT))
        if world.reaches(self, other):
            world.at(world.now_ms + world.delay(), arrive)
            if world.random.random() < world.doubles:
                world.at(world.now_ms + world.delay(), arrive)

    def reply(self, asker: Node, life: int, answer: Callable[[RequestOutcome], None], response: Any) -> None:
        """Send an answer back. Apache Kafka's nodes end on some answers."""
        if hasattr(response, "node_endpoints"):
            self.world.hears(raft_messages.partition_of(response), raft_messages.leadership_of(response, LISTENER))
        self._answer_later(asker, life, partial(answer, response))

    def _answer_later(self, asker: Node, life: int, call: Callable[[], None]) -> None:
        if self.world.reaches(self, asker):
            asker._hear(life, call)

    def _hear(self, life: int, call: Callable[[], None]) -> None:
        def alive() -> None:
            if self.life == life:
                call()

        self.world.at(self.world.now_ms + self.world.delay(), alive)


class Thread:
    """A worker: one call after the other. The process may end between a call and the news of it."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._free_ms = 0.0

    def submit(self, work: Work, done: DoneCallback) -> None:
        world = self._node.world
        took_ms = 1 if world.calm else world.random.choice((1, 1, 2, 5, 30, 200))
        self._free_ms = max(self._free_ms, world.now_ms) + took_ms
        self._node.later(self._free_ms - world.now_ms, partial(self._run, work, done))

    def _run(self, work: Work, done: DoneCallback) -> None:
        try:
            result = work()
            error = None
        except (OSError, CorruptData) as problem:
            result = None
            error = problem
        self._node.later(0, partial(done, result, error))

    def close(self) -> None:
        """Nothing to stop."""


class RealDisk(Node):
    """A node whose metadata log is a real one, in files that a loss of power tears."""

    directory: LogDirectory | None = None

    def open_log(self) -> PartitionLog:
        workers = DirectoryExecutors(*(Thread(self) for _ in DirectoryExecutors._fields))
        directory = LogDirectory(
            DATA, self.files, self.clock, DirectoryConfig(), workers=workers, call_soon=partial(self.later, 0)
        )
        directory.open()
        self.directory = directory
        found = directory.logs.get((METADATA_TOPIC, 0))
        return found or directory.create_log(METADATA_TOPIC, 0, METADATA_TOPIC_ID, CONFIG.log_config())

    def renew_log(self, offset: int) -> PartitionLog:
        assert self.directory is not None
        return self.directory.renew_log(self.directory.logs[METADATA_TOPIC, 0], offset)

    def lose(self, *, power: bool) -> None:
        if power:
            self.files.crash(self.world.random.randrange(1 << 30))
        else:
            self.files.kill()
        self.directory = None

    def reject_appends(self, refusal: Refusal | None) -> None:
        if self.directory is not None:
            self.directory.logs[METADATA_TOPIC, 0].reject_appends(refusal)


NEWEST = {
    "VoteRequest": 2,
    "BeginQuorumEpochRequest": 1,
    "EndQuorumEpochRequest": 1,
    "FetchRequest": 18,
    "FetchSnapshotRequest": 1,
    "UpdateRaftVoterRequest": 0,
    "AddRaftVoterRequest": 1,
    "RemoveRaftVoterRequest": 0,
}


class World:
    """All nodes, the network between them, and what must hold."""

    def __init__(
        self, seed: int, size: int = 0, *, logged: int = -1, calm: bool = False, disks: type[Node] = Node
    ) -> None:
        """`logged`: how many of the nodes are voters from the start, named by the log; 0 for static voters."""
        self.random = Random(seed)
        self.calm = calm
        self.now_ms = 0.0
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._cut: set[tuple[int, int]] = set()
        self.drops = 0.0 if calm else self.random.choice((0.0, 0.01, 0.1))
        self.doubles = 0.0 if calm else self.random.choice((0.0, 0.05))
        self.disk_errors = 0.0 if calm else self.random.choice((0.0, 0.0, 0.05))
        self._leaders: dict[int, int] = {}
        self._states: dict[int, int] = {0: 0}
        self._watermarks: dict[int, int] = {}  # of each epoch's leader
        size = size or self.random.choice((2, 3, 3, 3, 4, 5))
        self.replaced: ReplicaKey | None = None  # whose disk is gone
        self.nodes = {id: disks(self, id) for id in range(1, size + 1)}
        voters = tuple(Voter(node.key, node.endpoints) for node in self.nodes.values())
        logged = self.random.choice((0, self.random.randint(1, size))) if logged < 0 else logged
        self.static = () if logged else tuple(Voter(ReplicaKey(id, bytes(16)), where) for (id, _), where, _ in voters)
        self.bootstrap = tuple(NodeAddress(f"node{id}", id, LISTENER) for id in self.nodes) if logged else ()
        first = b"".join(snapshot.encode(FIRST, VoterSet(voters[:logged]), [], 0, 0))
        for id in range(1, logged + 1):
            self.nodes[id].files.make_directory(DIRECTORY)
            self.nodes[id].files.write_file(f"{DIRECTORY}/{FIRST.file}", first)

    # --- time and the network ----------------------------------------------------------------------------------------

    def at(self, time_ms: float, call: Callable[[], None]) -> None:
        heapq.heappush(self._events, (time_ms, next(self._order), call))

    def run(self, for_ms: float) -> None:
        """Let time go by."""
        until_ms = self.now_ms + for_ms
        while self._events and self._events[0][0] <= until_ms:
            self.now_ms, order, call = heapq.heappop(self._events)
            call()
            if order % LOOK_EVERY == 0:
                self._look()
        self.now_ms = until_ms

    def delay(self) -> float:
        if self.calm:
            return 1
        return self.random.choice(DELAYS_MS) + self.random.random()

    def reaches(self, one: Node, other: Node) -> bool:
        return (one.id, other.id) not in self._cut and self.random.random() >= self.drops

    def part(self) -> None:
        """Part a few pairs of nodes, one way or both."""
        for one, other in itertools.permutations(self.nodes, 2):
            if self.random.random() < 0.3:
                self._cut.add((one, other))

    def part_from(self, one: int, other: int) -> None:
        """Nothing comes through between two nodes."""
        self._cut |= {(one, other), (other, one)}

    def heal(self) -> None:
        self._cut.clear()

    @property
    def leader(self) -> Node | None:
        """Who leads, of the newest epoch."""
        leaders = [node for node in self.nodes.values() if node.up and node.machine.leads]
        return max(leaders, key=lambda node: node.quorum.epoch, default=None)

    def change_voters(self, node: Node) -> Any:
        """Have a node vote, or no longer; static voters become logged ones. The leader's answer."""
        leader = self.leader
        if leader is None:
            return None
        quorum = leader.quorum
        if quorum.voters.kraft_version == 0:
            return quorum.membership.upgrade(1)
        if quorum.voters.includes(unnamed := ReplicaKey(node.id, bytes(16))):  # it was down at the upgrade
            return quorum.handle(RemoveRaftVoterRequest(CLUSTER, *unnamed), 0)
        if node.id in quorum.voters.ids:
            return quorum.handle(RemoveRaftVoterRequest(CLUSTER, *node.key), 0)
        listeners = [Listener(*endpoint) for endpoint in node.endpoints]
        return quorum.handle(AddRaftVoterRequest(CLUSTER, 1000, *node.key, listeners), 1)

    def replace_disk(self, node: Node) -> None:
        """Once, where the voters can do without it: then it becomes one of them again by itself."""
        known = [each.quorum.history for each in self.nodes.values() if each.life]
        enough = all(len(voters.voters) > 2 for history in known for _, voters in history._sets if voters.voters)
        if enough and known and not self.static and self.replaced is None:
            self.replaced = node.key
            if node.up:
                node.stop(power=True)
            node.replace_disk()

    @property
    def lacks_voter(self) -> bool:
        """Whether a voter's disk is gone: who removes another one may leave too few."""
        known = [each.quorum.voters.voters for each in self.nodes.values() if each.life]
        return any(voter.key == self.replaced for voters in known for voter in voters)

    # --- what must hold ----------------------------------------------------------------------------------------------

    def leads(self, id: int, epoch: int) -> None:
        """A node is said to lead an epoch."""
        if self._leaders.setdefault(epoch, id) != id:
            raise Broken(f"epoch {epoch} has two leaders, {self._leaders[epoch]} and {id}")

    def hears(self, partition: Any, leads: raft_messages.QuorumLeadership | None) -> None:
        """A node is sent this answer."""
        if partition is not None and partition.error_code == ErrorCode.INVALID_REQUEST:
            raise Broken("a node is told that its request is invalid")
        if leads is not None and leads.leader_id >= 0:
            self.leads(leads.leader_id, leads.epoch)

    def agreed(self, end: int, state: int) -> None:
        """A node took everything below `end` for committed, and came to this state."""
        if self._states.setdefault(end, state) != state:
            raise Broken(f"what is committed below offset {end} is not the same everywhere")

    def _look(self) -> None:
        for node in self.nodes.values():
            if not node.up:
                continue
            raft = node.quorum.raft
            if raft.role is RaftRole.LEADER and raft.progress is not None:
                self.leads(node.id, raft.epoch)
                watermark = raft.progress.high_watermark
                if watermark is not None:
                    before = self._watermarks.get(raft.epoch)
                    if before is None:
                        before = max((at for epoch, at in self._watermarks.items() if epoch < raft.epoch), default=0)
                    if watermark < before:
                        raise Broken(f"the high watermark went back from {before} to {watermark}")
                    self._watermarks[raft.epoch] = watermark

    def settle(self) -> None:
        """Everything works again: the nodes must come to one state, which has all that was ever committed."""
        self.heal()
        for node in self.nodes.values():
            node.reject_appends(None)
        self.drops = self.doubles = self.disk_errors = 0.0
        for node in self.nodes.values():
            if not node.up:
                node.start()
        for _ in range(60):
            self.run(500)
            leader = self.leader
            if leader is not None:
                leader.machine.append(b"last")
                self.run(1000)
                newest = max(self._states)
                if all(node.machine.offset == newest for node in self.nodes.values()):
                    return
        offsets = {node.id: (node.quorum.raft.role.value, node.machine.offset) for node in self.nodes.values()}
        raise Broken(f"no agreement after half a minute: {offsets}, of {max(self._states)}")


def run(seed: int, steps: int = 14, disks: type[Node] = Node) -> World:
    """One schedule: faults and appends at random, then peace."""
    world = World(seed, disks=disks)
    random = world.random
    for node in world.nodes.values():
        node.start()
    world.run(random.choice((5, 2500)))
    for step in range(steps):
        world.run(random.choice((5, 20, 50, 300, 1500)))
        _disturb(world, random.random())
        for each in world.nodes.values():
            if each.up and each.machine.leads:
                for count in range(random.randint(0, 8)):
                    each.machine.append(b"%d-%d-%d" % (each.id, step, count))
    world.settle()
    return world


def _disturb(world: World, action: float) -> None:
    """End or start a process, most often the leader's; part or join nodes; change the voters."""
    random = world.random
    down = [node for node in world.nodes.values() if not node.up]
    node = random.choice(list(world.nodes.values()))
    if down and action < 0.4:
        random.choice(down).start()
    elif action < 0.5:
        victim = world.leader if random.random() < 0.5 else node
        if victim is not None and victim.up:
            victim.stop(power=random.random() < 0.6)
    elif action < 0.6:
        world.part()
    elif action < 0.7:
        world.heal()
    elif action < 0.75 and node.up:
        node.quorum.resign()
    elif action < 0.85:
        if not world.lacks_voter:
            world.change_voters(node)
    elif action < 0.9:
        world.replace_disk(node)
    elif action < 0.93 and node.up:
        node.reject_appends(FULL)
        world.at(world.now_ms + random.choice((10, 3000)), partial(node.reject_appends, None))
