"""One partition over three replicas, in an order that a seed chooses.

The real parts: log directories, `ReplicaManager` with leaders, followers and their streams, the handlers of Produce and
Fetch. Simulated: the disks (which lose what was not synced), the network, time, and a controller that is one object. At
any moment a broker may be killed, lose power or be cut off. What must hold is in `observe` and `check`.
"""

from __future__ import annotations

import heapq
import random
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

from moldau.core.base.errors import CorruptData, ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.log.broker_config import CleanerConfig
from moldau.core.log.config import KEY_VERSION, PAGE_CACHE, SYNCED, DirectoryConfig, LogConfig
from moldau.core.log.log_dirs.log_directory import DirectoryExecutors, LogDirectory
from moldau.core.log.log_dirs.log_manager import LogManager
from moldau.core.log.partition_log import PartitionLog
from moldau.core.metadata.image.metadata_image import (
    CLUSTER_DEFAULT,
    BrokerImage,
    EndpointImage,
    MetadataImage,
    PartitionImage,
    ResourceType,
    TopicImage,
)
from moldau.core.net.node_client import NodeAddress, RequestFailure
from moldau.core.protocol import codec
from moldau.core.protocol.batch import ProducerSequence, Record, RecordBatch, build_batch
from moldau.core.protocol.fetch_fast_path import SinglePartitionFetchResponse
from moldau.core.protocol.messages.alter_partition import AlterPartitionRequest, AlterPartitionResponse
from moldau.core.protocol.messages.alter_partition import PartitionData as AlteredData
from moldau.core.protocol.messages.alter_partition import TopicData as AlteredTopicData
from moldau.core.protocol.messages.assign_replicas_to_dirs import AssignReplicasToDirsRequest
from moldau.core.protocol.messages.fetch import FetchRequest, FetchResponse
from moldau.core.protocol.messages.list_offsets import ListOffsetsRequest
from moldau.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from moldau.core.replication.config import ReplicationConfig
from moldau.core.replication.fetch_sessions import FetchSessionCache
from moldau.core.replication.isr.isr_state import LOST_DIRECTORY
from moldau.core.replication.partition import Partition
from moldau.core.replication.peer_brokers import PeerBrokers
from moldau.core.replication.replica_manager import ReplicaManager
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.fetch import fetch
from moldau.core.server.handlers.list_offsets import list_offsets
from moldau.core.server.handlers.produce import produce
from tests.support.faults.memory_files import MemoryFiles
from tests.support.manual_clock import ManualClock
from tests.support.metadata.fast_path_requests import as_read

TOPIC, TOPIC_ID = "orders", bytes(range(16))  # the id of the first topic of that name
LISTENER = "INTERNAL"
FETCH_VERSION = 18
PRODUCE_VERSION = 13
LIST_VERSION = 11

DIRECTORY = DirectoryConfig(
    inline_write_bytes=800,
    checkpoint_bytes=1500,
    checkpoint_batch_bytes=0,
    recovery_checkpoint_bytes=3000,
    checkpoint_interval_ms=300,
    reserve_bytes=0,
)
REPLICATION = ReplicationConfig(lag_time_max_ms=5000, fetch_max_bytes=700, fetch_response_max_bytes=1000)


class Loop:
    """What a node's handlers use of an event loop."""

    def __init__(self, world: Simulation) -> None:
        self._world = world
        self.calls: deque[Callable[[], object]] = deque()
        self.timers: list[tuple[int, int, Timer]] = []

    def call_soon(self, call: Callable[..., object], *arguments: object) -> None:
        self.calls.append(partial(call, *arguments) if arguments else call)

    def call_later(self, delay_s: float, call: Callable[..., object], *arguments: object) -> Timer:
        timer = Timer(partial(call, *arguments))
        due_ms = self._world.clock.monotonic_ms() + int(delay_s * 1000)
        heapq.heappush(self.timers, (due_ms, self._world.next_number(), timer))
        return timer

    def fire(self, now_ms: int) -> None:
        while self.timers and self.timers[0][0] <= now_ms:
            timer = heapq.heappop(self.timers)[2]
            if timer.call is not None:
                self.calls.append(timer.call)


class Timer:
    def __init__(self, call: Callable[[], object]) -> None:
        self.call: Callable[[], object] | None = call

    def cancel(self) -> None:
        self.call = None


class SteppedWorker:
    """One thread: a job at a time, when the seed says so."""

    def __init__(self, loop: Loop) -> None:
        self.waiting: deque[tuple[Any, Any]] = deque()
        self._loop = loop

    def submit(self, work: Any, done: Any) -> None:
        self.waiting.append((work, done))

    def close(self) -> None:
        """Nothing is open."""

    def run_one(self) -> None:
        work, done = self.waiting.popleft()
        result = None
        failure = None
        try:
            result = work()
        except Exception as error:
            failure = error
        self._loop.calls.append(partial(done, result, failure))


class Node:
    """One broker's process. After a crash another one takes its disk."""

    def __init__(self, world: Simulation, id: int, disk: MemoryFiles, epoch: int) -> None:
        self.world = world
        self.id = id
        self.disk = disk
        self.epoch = epoch
        self.alive = True
        self.images: deque[MetadataImage] = deque()
        self.image: MetadataImage | None = None
        self.loop = Loop(world)
        self.workers = [SteppedWorker(self.loop) for _ in range(4)]
        self.directory = LogDirectory(
            "/data",
            cast(Any, disk),
            world.clock,
            DIRECTORY,
            workers=DirectoryExecutors(*cast(Any, self.workers)),
            call_soon=self.loop.call_soon,
            defaults=world.config,
        )
        self.directory.open()
        self.replicas = ReplicaManager(id, LogManager([self.directory]), lambda _image, _topic: world.config)
        self.replicas.peers = PeerBrokers(
            id,
            Wire(self),
            Channel(self),
            listener=LISTENER,
            broker_epoch=lambda: self.epoch,
            clock=world.clock,
            config=world.replication,
        )
        services = SimpleNamespace(
            config=SimpleNamespace(fetch_max_bytes=1 << 20, node_id=id, broker_rack=""),
            replicas=self.replicas,
            authorizer=None,
            loop=self.loop,
            advertised={},
            cold_reads=None,
            controller=self,
            fetch_sessions=FetchSessionCache(10, 1 << 20, random.Random(epoch).randbytes),
        )
        self.context = RequestContext(cast(Any, services), LISTENER, "127.0.0.1", ("127.0.0.1", 9092))

    @property
    def partition(self) -> Partition | None:
        """The partition, if this node leads it."""
        return self.replicas.get(TOPIC, 0)

    @property
    def log(self) -> PartitionLog:
        """The partition's log here."""
        return self.directory.logs[TOPIC, 0]

    def see(self, image: MetadataImage) -> None:
        before = self.image
        self.image = image
        self.replicas.apply(image, before)

    def turn(self) -> None:
        for _ in range(len(self.loop.calls)):
            self.loop.calls.popleft()()

    def tick(self, now_ms: int) -> None:
        self.loop.fire(now_ms)
        self.replicas.tick(now_ms)
        self.directory.tick(now_ms)
        self.directory.housekeeping()

    def handle(self, request: Any, then: Callable[[Any], None]) -> None:
        """Answer a request of another node or a client."""
        if isinstance(request, FetchRequest):
            answer = fetch(self.context, as_read(request, FETCH_VERSION), FETCH_VERSION)
        elif isinstance(request, ListOffsetsRequest):
            answer = list_offsets(self.context, request, LIST_VERSION)
        else:
            answer = produce(self.context, request, PRODUCE_VERSION)
        if isinstance(answer, Pending):
            answer.then(lambda value: then(_as_sent(value)))
        else:
            then(_as_sent(answer))


def _as_sent(answer: Any) -> Any:
    """What arrives at the other end: bytes instead of slices of files."""
    if isinstance(answer, SinglePartitionFetchResponse):
        return codec.decoder(FetchResponse, FETCH_VERSION)(answer.body, 0, len(answer.body))[0]
    if isinstance(answer, FetchResponse):
        for topic in answer.responses:
            for part in topic.partitions:
                if part.records:
                    piece = part.records
                    try:
                        piece.verify()
                        part.records = piece.read()
                    except CorruptData:  # a real connection is closed, and the next fetch gets this error
                        part.records = None
                        part.error_code = ErrorCode.CORRUPT_MESSAGE
                    piece.release()
    return answer


class Wire:
    """`Links` over the simulated network."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def send(
        self, to: NodeAddress, request: Any, then: Callable[[Any], None], timeout_ms: int, purpose: str = ""
    ) -> None:
        self._node.world.send(self._node, to.port, request, then, timeout_ms)


class Channel:
    """The way to the controller."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def ask(self, request: Any, then: Callable[[Any], None], timeout_ms: int) -> None:
        assert isinstance(request, AlterPartitionRequest | AssignReplicasToDirsRequest)
        world = self._node.world
        node = self._node

        def arrive() -> None:
            if node.id in world.cut_off:
                world.later(node, partial(then, RequestFailure.TIMED_OUT))
            elif isinstance(request, AssignReplicasToDirsRequest):
                world.controller.assign_directory(request)  # the broker goes by the metadata, not by the response
            else:
                world.later(node, partial(then, world.controller.alter_partition(request)))

        world.network.append(arrive)


class Sender:
    """An idempotent producer with one batch at a time, which it sends again until that is acknowledged."""

    def __init__(self, world: Simulation, id: int) -> None:
        self._world = world
        self._producer = ProducerSequence(id, 0, 0)
        self._batch: bytes | None = None
        self._value = b""
        self._waiting = False
        self.sent = 0

    def reset(self) -> None:
        """The topic is another one, which knows nobody."""
        self._batch = None
        self._waiting = False
        self._producer = self._producer._replace(sequence=0)
        self.sent = 0

    def go_on(self) -> None:
        leader = self._world.nodes.get(self._world.controller.state.leader)
        if self._waiting or leader is None or not leader.alive or leader.image is None:
            return
        if self._batch is None:
            self.sent += 1
            self._value = b"%d of %d" % (self.sent, self._producer.id)
            record = Record(0, self._world.clock.wall_ms(), None, self._value)
            self._batch = build_batch([record], producer=self._producer)
        self._waiting = True
        self._world.produce(leader, self._batch, partial(self._answered, self._batch))
        # A broker that ends answers nothing; the time-out of the client is shorter than the simulation's patience.
        self._world.timers.append((self._world.clock.monotonic_ms() + 700, self._give_up(self.sent)))

    def _give_up(self, number: int) -> Callable[[], None]:
        def give_up() -> None:
            if self.sent == number:
                self._waiting = False

        return give_up

    def _answered(self, batch: bytes, code: ErrorCode, offset: int) -> None:
        if batch is not self._batch:
            return  # it was sent again, and that was answered first
        self._waiting = False
        if code is ErrorCode.NONE:
            self._world.acknowledged[offset] = self._value
            self._batch = None
            self._producer = self._producer._replace(sequence=self._producer.sequence + 1)
        assert code is not ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, "the new leader does not know the producer"


class Controller:
    """The cluster's metadata, decided by one who never fails. Nodes see each image some time later."""

    def __init__(self, world: Simulation) -> None:
        self._world = world
        self.epochs: dict[int, int] = {}
        self.fenced: set[int] = set()
        self.topic_id = TOPIC_ID
        self.rates: dict[str, str] = {}
        self.state = PartitionImage(
            leader=1,
            leader_epoch=0,
            partition_epoch=0,
            replicas=(1, 2, 3),
            isr=(1, 2, 3),
            directories=(bytes(15) + b"\x01",) * 3,
        )
        self.offset = 0

    def image(self) -> MetadataImage:
        brokers = {
            id: BrokerImage(
                id=id,
                epoch=epoch,
                fenced=id in self.fenced,
                rack="abc"[id - 1],
                endpoints={LISTENER: EndpointImage(LISTENER, f"node-{id}", id, 0)},
            )
            for id, epoch in self.epochs.items()
        }
        topic = TopicImage(TOPIC, self.topic_id, (self.state,))
        return MetadataImage(
            offset=self.offset,
            brokers=brokers,
            topics_by_name={TOPIC: topic},
            topics_by_id={self.topic_id: topic},
            configs={(ResourceType.BROKER, CLUSTER_DEFAULT): dict(self.rates)},
        )

    def publish(self) -> None:
        self.offset += 1
        image = self.image()
        for node in self._world.nodes.values():
            if node.alive:
                node.images.append(image)

    def register(self, id: int) -> int:
        """A new process: it gives up its place wherever another replica is in sync."""
        self.offset += 1
        self.epochs[id] = self.offset
        self.fenced.discard(id)
        self.drop(id)
        return self.epochs[id]

    def fence(self, id: int) -> None:
        self.fenced.add(id)
        self.drop(id)

    def unfence(self, id: int) -> None:
        """It is heard of again."""
        self.fenced.discard(id)
        if self.state.leader < 0 and id in self.state.isr:
            self.change(id, self.state.isr, raise_epoch=True)
        self.publish()

    def drop(self, id: int) -> None:
        state = self.state
        others = tuple(each for each in state.isr if each != id)
        if not others:
            # Nobody else has everything: it leads as soon as it is there.
            leader = -1 if id in self.fenced else id
            self.change(leader, state.isr, raise_epoch=True)
        elif id in state.isr or state.leader == id:
            live = [each for each in others if each not in self.fenced]
            if state.leader in live:
                leader = state.leader
            elif live:
                leader = live[0]
            else:
                leader = -1
            self.change(leader, others, raise_epoch=leader != state.leader)
        self.publish()

    def change(self, leader: int, isr: tuple[int, ...], *, raise_epoch: bool) -> None:
        state = self.state
        self.state = state._replace(
            leader=leader,
            isr=isr,
            leader_epoch=state.leader_epoch + raise_epoch,
            partition_epoch=state.partition_epoch + 1,
        )

    def remake(self) -> None:
        """The topic is deleted, and made anew."""
        live = [id for id in self.epochs if id not in self.fenced]
        if live:
            self.topic_id = self._world.dice.randbytes(16)
            replicas = tuple(self.epochs)
            self.state = PartitionImage(
                leader=self._world.dice.choice(live),
                leader_epoch=0,
                partition_epoch=0,
                replicas=replicas,
                isr=tuple(live),
                directories=(bytes(15) + b"\x01",) * 3,
            )
            self.publish()
            self._world.reset()

    def reassign(self, replicas: tuple[int, ...]) -> None:
        """Other brokers get the partition, as far as that leaves somebody in sync."""
        state = self.state
        isr = tuple(id for id in state.isr if id in replicas)
        if not isr or state.leader not in isr:
            return
        self.state = state._replace(
            replicas=replicas, isr=isr, partition_epoch=state.partition_epoch + 1, directories=state.directories[:1] * 3
        )
        self.publish()

    def elect(self) -> None:
        """Let somebody else lead who is in sync."""
        live = [each for each in self.state.isr if each not in self.fenced and each != self.state.leader]
        if live:
            self.change(self._world.dice.choice(live), self.state.isr, raise_epoch=True)
            self.publish()

    def assign_directory(self, request: AssignReplicasToDirsRequest) -> None:
        """A replica that is assigned to the LOST directory gives up leadership."""
        id = request.broker_id
        state = self.state
        if request.broker_epoch != self.epochs.get(id) or id not in state.replicas:
            return
        for directory in request.directories:
            if any(topic.topic_id == self.topic_id for topic in directory.topics):
                directories = list(state.directories)
                directories[state.replicas.index(id)] = directory.id
                self.state = state._replace(directories=tuple(directories), partition_epoch=state.partition_epoch + 1)
                if directory.id == LOST_DIRECTORY:
                    self.drop(id)
                self.publish()

    def alter_partition(self, request: AlterPartitionRequest) -> AlterPartitionResponse:
        if request.broker_epoch != self.epochs.get(request.broker_id):
            return AlterPartitionResponse(error_code=ErrorCode.STALE_BROKER_EPOCH)
        ((topic, (asked,)),) = ((topic, topic.partitions) for topic in request.topics)
        state = self.state
        code = ErrorCode.NONE
        if asked.leader_epoch < state.leader_epoch or state.leader != request.broker_id:
            code = ErrorCode.FENCED_LEADER_EPOCH
        elif asked.partition_epoch != state.partition_epoch:
            code = ErrorCode.INVALID_UPDATE_VERSION
        elif any(
            each.broker_id in self.fenced or each.broker_epoch not in (-1, self.epochs[each.broker_id])
            for each in asked.new_isr_with_epochs
        ):
            code = ErrorCode.INELIGIBLE_REPLICA
        else:
            self.change(state.leader, tuple(each.broker_id for each in asked.new_isr_with_epochs), raise_epoch=False)
            self.publish()
        state = self.state
        part = AlteredData(0, code, state.leader, state.leader_epoch, list(state.isr), 0, state.partition_epoch)
        return AlterPartitionResponse(topics=[AlteredTopicData(topic.topic_id, [part])])


class Simulation:
    """See the module."""

    def __init__(
        self,
        seed: int,
        *,
        durable: bool = True,
        min_isr: int = 2,
        selector: str = "",
        throttled: tuple[str, ...] = (),
        conditional: bool = False,
    ) -> None:
        self.dice = random.Random(seed)
        self.clock = ManualClock()
        self.durable = durable
        self.replication = replace(REPLICATION, replica_selector=selector)
        self.config = LogConfig(
            durability=SYNCED if durable else PAGE_CACHE,
            min_insync_replicas=min_isr,
            leader_replication_throttled_replicas=throttled,
            append_condition=KEY_VERSION if conditional else "none",
            internal_segment_bytes=900,
            index_interval_bytes=200,
            file_delete_delay_ms=0,
        )
        self.cleaner = CleanerConfig()
        self.network: list[Callable[[], None]] = []
        self.cut_off: set[int] = set()
        self.timers: list[tuple[int, Callable[[], None]]] = []
        self.senders = [Sender(self, id) for id in (71, 72)]
        self.disks = {id: MemoryFiles() for id in (1, 2, 3)}
        for disk in self.disks.values():
            disk.now_ms = self.clock.wall_ms()
        self.nodes: dict[int, Node] = {}
        self.controller = self.start_controller()
        self._numbers = 0
        self._value = 0
        self.acknowledged: dict[int, bytes] = {}  # by offset
        self.refused: dict[str, int] = {}
        self.watermarks: dict[int, int] = {}  # the highest seen in each leader epoch
        self.committed: dict[int, bytes] = {}  # batches that some leader called committed, by base offset
        self._checked = 0
        for id, epoch in self.controller.epochs.items():
            self.nodes[id] = Node(self, id, self.disks[id], epoch)
        self.controller.publish()

    def start_controller(self) -> Any:
        """A controller that knows the three brokers and the topic."""
        controller = Controller(self)
        controller.epochs = {id: id for id in (1, 2, 3)}
        controller.offset = 10
        return controller

    def next_number(self) -> int:
        self._numbers += 1
        return self._numbers

    def later(self, node: Node, call: Callable[[], None]) -> None:
        """Call something on a node's loop, unless its process ends before."""
        self.network.append(lambda: node.loop.calls.append(call) if node.alive else None)

    def send(self, sender: Node, to: int, request: Any, then: Callable[[Any], None], timeout_ms: int) -> None:
        """Carry a request to node `to` and its answer back; a node that ends or is cut off answers nothing."""
        answered: list[bool] = []

        def answer(value: Any) -> None:
            if not answered:
                answered.append(True)
                self.later(sender, partial(then, value))

        def back(value: Any) -> None:
            lost = sender.id in self.cut_off or to in self.cut_off
            if not lost:
                answer(value)

        def arrive() -> None:
            receiver = self.nodes[to]
            if not receiver.alive or receiver.image is None:
                answer(RequestFailure.REFUSED)
            elif sender.id not in self.cut_off and to not in self.cut_off:
                receiver.loop.calls.append(lambda: receiver.handle(request, back))

        sender.loop.call_later(timeout_ms / 1000, lambda: answer(RequestFailure.TIMED_OUT))
        self.network.append(arrive)

    @property
    def leader(self) -> Node:
        """The node that leads, as the controller says."""
        return self.nodes[self.controller.state.leader]

    # -- what may happen

    def step(self) -> None:
        """Something happens."""
        dice = self.dice
        at = dice.random()
        node = self.nodes[dice.choice((1, 2, 3))]
        if at < 0.45:
            if node.alive:
                node.turn()
        elif at < 0.65:
            busy = [worker for worker in node.workers if worker.waiting] if node.alive else []
            if busy:
                dice.choice(busy).run_one()
        elif at < 0.85:
            if self.network:
                self.network.pop(dice.randrange(min(len(self.network), 3)))()
        elif at < 0.90:
            if node.alive and node.images:
                node.see(node.images.popleft())
        elif at < 0.92:
            self.write()
        elif at < 0.95:
            dice.choice(self.senders).go_on()
        else:
            self.pass_time(dice.choice((5, 50, 200)))
        self.observe()

    def pass_time(self, ms: int) -> None:
        self.clock.advance(ms)
        for disk in self.disks.values():
            disk.now_ms = self.clock.wall_ms()
        due = [timer for timer in self.timers if timer[0] <= self.clock.monotonic_ms()]
        self.timers = [timer for timer in self.timers if timer not in due]
        for _, call in due:
            call()
        for node in self.nodes.values():
            if node.alive:
                node.tick(self.clock.monotonic_ms())

    def write(self) -> None:
        """A client sends a batch with acks=all to whom it takes for the leader."""
        leader = self.nodes.get(self.controller.state.leader)
        if leader is None or not leader.alive or leader.image is None:
            return
        self._value += 1
        value = b"%d" % self._value
        values = [value] * self.dice.choice((1, 1, 3))
        batch = build_batch([Record(at, self.clock.wall_ms(), None, each) for at, each in enumerate(values)])

        def answered(code: ErrorCode, offset: int) -> None:
            if code is ErrorCode.NONE:
                self.acknowledged[offset] = value

        self.produce(leader, batch, answered)

    def reset(self) -> None:
        """Everything that was true of the topic belongs to one that is gone."""
        self.acknowledged = {}
        self.watermarks = {}
        self.committed = {}
        self._checked = 0
        for sender in self.senders:
            sender.reset()

    def produce(self, leader: Node, batch: bytes, then: Callable[[ErrorCode, int], None]) -> None:
        """Send a batch with acks=all; `then` hears the error and the offset."""
        parts = [PartitionProduceData(0, batch)]
        topic_id = self.controller.topic_id
        request = ProduceRequest(None, -1, 5000, [TopicProduceData(topic_id=topic_id, partition_data=parts)])

        def answered(response: Any) -> None:
            part = response.responses[0].partition_responses[0]
            code = ErrorCode(part.error_code)
            self.refused[code.name] = self.refused.get(code.name, 0) + 1
            if topic_id == self.controller.topic_id:
                then(code, part.base_offset)

        leader.loop.calls.append(lambda: leader.handle(request, answered))

    def crash(self, id: int, *, power: bool) -> None:
        """A process ends; with `power` its disk forgets what was not synced."""
        node = self.nodes[id]
        node.alive = False
        if power:
            node.disk.crash(self.dice.randrange(1 << 30))
        else:
            node.disk.kill()

    def restart(self, id: int) -> None:
        epoch = self.controller.register(id)
        node = self.nodes[id] = Node(self, id, self.disks[id], epoch)
        node.images.append(self.controller.image())

    def disturb(self) -> None:
        """A fault, or the end of one."""
        dice = self.dice
        id = dice.choice((1, 2, 3))
        node = self.nodes[id]
        kind = dice.randrange(6)
        if not node.alive:
            if id not in self.controller.fenced and dice.random() < 0.5:
                self.controller.fence(id)
            else:
                self.restart(id)
        elif kind == 0:
            # Two disks that lose power together may lose what one of them alone would still have.
            self.crash(id, power=self.durable and dice.random() < 0.7)
        elif kind == 1 and dice.random() < 0.8:
            self.controller.elect()
        elif kind == 1:
            self.controller.remake()
        elif kind == 2:
            self.cut_off.symmetric_difference_update({id})
            if id not in self.cut_off and id in self.controller.fenced:
                self.controller.unfence(id)
        elif kind == 4 and self.durable and id == self.controller.state.leader:
            self.lose_leaders()
        elif kind == 5:
            replicas = self.controller.state.replicas
            self.controller.reassign(tuple({*replicas} ^ {id}))
        elif kind == 3 and id in self.cut_off and id not in self.controller.fenced:
            self.controller.fence(id)

    def lose_leaders(self) -> None:
        """The leader loses power, and so does each next one as soon as it is elected."""
        for _ in range(3):
            leader = self.controller.state.leader
            if leader >= 0 and self.nodes[leader].alive:
                self.crash(leader, power=True)
                self.controller.fence(leader)

    def run(self, steps: int, *, fault_rate: float = 0.004) -> None:
        """So many things happen, some of them faults; then everything heals."""
        for _ in range(steps):
            self.step()
            if self.dice.random() < fault_rate:
                self.disturb()
        self.heal()

    def heal(self) -> None:
        """Everybody comes back, and has time until all replicas are in sync."""
        self.cut_off.clear()
        self.controller.reassign((1, 2, 3))
        for id, node in list(self.nodes.items()):
            if not node.alive:
                self.restart(id)
            elif id in self.controller.fenced:
                self.controller.unfence(id)
        for _ in range(3000):
            self.calm()
            if len(self.controller.state.replicas) < len(self.nodes):
                self.controller.reassign((1, 2, 3))  # it had no leader until now
            if self.in_harmony():
                return
        raise AssertionError(f"the replicas do not come together: {self.controller.state} {self.ends()}")

    def calm(self) -> None:
        """A while without faults."""
        for node in self.nodes.values():
            while node.images:
                node.see(node.images.popleft())
            node.turn()
            for worker in node.workers:
                while worker.waiting:
                    worker.run_one()
            node.turn()
        for call in self.network[:]:
            self.network.remove(call)
            call()
        self.pass_time(20)
        self.observe()

    def ends(self) -> dict[int, tuple[int, int]]:
        """Start and end of each node's log."""
        logs = {id: node.directory.logs.get((TOPIC, 0)) for id, node in self.nodes.items()}
        return {id: (-1, -1) if log is None else (log.start_offset, log.written_offset) for id, log in logs.items()}

    def in_harmony(self) -> bool:
        state = self.controller.state
        ends = set(self.ends().values())
        logs = [node.directory.logs.get((TOPIC, 0)) for node in self.nodes.values()]
        if any(log is None or log.end_offset > log.written_offset for log in logs):
            return False
        leader = None if state.leader < 0 else self.nodes[state.leader].partition
        if len(state.isr) < 3 or len(ends) > 1 or leader is None or leader.high_watermark < max(ends)[1]:
            return False
        # Consumers may read from any of them.
        copies = [copy for node in self.nodes.values() for copy in node.replicas.followed.values()]
        return all(copy.high_watermark == leader.high_watermark for copy in copies)

    # -- what must hold

    def observe(self) -> None:
        """The high watermark never moves back in a leader epoch, and what it covers stays as it is."""
        for node in self.nodes.values():
            partition = node.partition if node.alive else None
            if partition is None or partition.closed or partition.topic_id != self.controller.topic_id:
                continue
            epoch = partition.leader_epoch
            committed = partition.high_watermark
            assert committed >= self.watermarks.get(epoch, 0), f"epoch {epoch}: the high watermark moved back"
            if committed > self.watermarks.get(epoch, 0):
                self.watermarks[epoch] = committed
                self.remember(partition, committed)

    def remember(self, partition: Partition, upto: int) -> None:
        for batch in map(self.compared, partition.log.batches(max(self._checked, partition.log.start_offset), upto)):
            base = RecordBatch(batch).base_offset
            assert self.committed.setdefault(base, batch) == batch, f"offset {base} was committed as another batch"
        self._checked = max(self._checked, upto)

    def compared(self, batch: bytes) -> bytes:
        """What must be equal in all copies of a batch."""
        return batch

    def check(self) -> None:
        """After `heal`: nothing acknowledged is lost, and all replicas hold the same bytes."""
        contents: list[dict[int, bytes]] = []
        for node in self.nodes.values():
            log = node.log
            batches = log.batches(log.start_offset, log.written_offset)
            contents.append({RecordBatch(batch).base_offset: self.compared(batch) for batch in batches})
        assert contents[0] == contents[1] == contents[2], "the replicas hold different bytes"
        for base, batch in self.committed.items():
            assert contents[0].get(base) == batch, f"the committed batch at offset {base} is gone"
        for base, value in self.acknowledged.items():
            held = contents[0].get(base)
            assert held is not None, f"the acknowledged record {value!r} at offset {base} is lost"
            assert next(iter(RecordBatch(held).records())).value == value, f"offset {base} holds another record"
        values = [record.value for batch in contents[0].values() for record in RecordBatch(batch).records()]
        for sender in (b"71", b"72"):
            own = [value for value in values if value is not None and value.endswith(b" of " + sender)]
            assert own == [b"%d of %s" % (number, sender) for number in range(1, len(own) + 1)], f"doubled: {own}"
