"""What a scenario holds: a broker to ask, names of its own, and the transcript of what it was answered.

A scenario is a function that takes an `Ask`; its name is its id, its docstring the behaviour in words. Its transcript
must not depend on timing, or on which other scenarios run, because it is compared with a recording.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, NamedTuple

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from moldau.core.protocol.messages.delete_topics import (
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from tests.conformance.forge import several
from tests.conformance.plain import Plainer
from tests.support.waiting import wait_until
from tests.support.wire.connection import Closed, Wire
from tests.support.wire.transactional_producer import codes

# The shortest timeout that may expire between two requests of a scenario. A busy machine can stall for seconds.
STALL_MS = 10_000
CLOSED = "the broker closed the connection"
SILENT = "no answer"
# Scenarios send times of this long before the run, so that the broker's own clock can be told from them.
EARLIER_MS = 1_200_000


class Scenario(NamedTuple):
    """One behaviour: the function that sends its requests, and how it is run."""

    name: str
    area: str  # the name of its module
    behaviour: str
    tell: Callable[[Any], None]
    alone: bool = False
    waits: bool = False
    recorded: bool = True  # the others take long, and `make prove` compares them with a live Apache Kafka
    on_cluster: bool = False


SCENARIOS: dict[str, Scenario] = {}


def register(name: str, behaviour: str, tell: Callable[[Any], None], **how: bool) -> None:
    """Register a scenario. `how` sets the flags of `Scenario`."""
    assert name not in SCENARIOS, f"two scenarios are called {name}"
    module = getattr(tell, "func", tell).__module__  # a row of a table is a `partial`
    SCENARIOS[name] = Scenario(name, module.rpartition(".")[2], behaviour, tell, **how)


def scenario(tell: Callable[[Any], None], **how: bool) -> Callable[[Any], None]:
    """Register a function as a scenario. Its docstring's first paragraph is the behaviour."""
    register(tell.__name__, " ".join((tell.__doc__ or "").split("\n\n")[0].split()), tell, **how)
    return tell


def alone(tell: Callable[[Ask], None]) -> Callable[[Ask], None]:
    """Register a scenario that would disturb others, or be disturbed by them. It runs after them."""
    return scenario(tell, alone=True)


def waiting(tell: Callable[[Ask], None]) -> Callable[[Ask], None]:
    """Register a scenario that waits for seconds. It gets a thread of its own, so that the waits overlap."""
    return scenario(tell, waits=True)


class Topic(NamedTuple):
    name: str
    id: bytes = bytes(16)


class Broker(NamedTuple):
    """Where to ask; `begun_ms` is before anything was asked. `sasl_port`: the listener that asks who is there."""

    host: str
    port: int
    begun_ms: int
    sasl_port: int = 0
    is_kafka: bool = False


class Ask:
    """Asks one broker on behalf of one scenario. Connections close with `close`."""

    def __init__(self, broker: Broker, scenario_name: str) -> None:
        self._broker = broker
        self._stack = ExitStack()
        self._wire: Wire | None = None
        self.prefix = scenario_name.replace("_", "-")
        self.now = broker.begun_ms - EARLIER_MS
        self._plainer = Plainer(broker.begun_ms, self.now)
        self._produced_to: set[tuple[str, int]] = set()
        self.transcript: dict[str, Any] = {}

    def close(self) -> None:
        self._stack.close()

    # Connections and notes

    @property
    def wire(self) -> Wire:
        if self._wire is None:
            self._wire = self.another()
        return self._wire

    def another(self, client_id: str = "test") -> Wire:
        """One more connection."""
        return self._stack.enter_context(Wire(self._broker.host, self._broker.port, client_id=client_id))

    def at_the_gate(self) -> Wire:
        """One more connection, to the listener that asks who is there."""
        return self._stack.enter_context(Wire(self._broker.host, self._broker.sasl_port))

    def name(self, suffix: str = "") -> str:
        """A name that no other scenario uses."""
        return f"{self.prefix}-{suffix}" if suffix else self.prefix

    def note(self, label: str, answer: Any) -> None:
        """Write an answer down, made plain."""
        self.transcript[f"{len(self.transcript) + 1} {label}"] = self._plainer.plain(answer)

    def meet(self, made_up: str | bytes) -> None:
        """Count a member or an id that is not noted yet, so that it has the same number on both brokers."""
        self._plainer.meet(made_up)

    def call(
        self, request: Any, response: type[Any], version: int, *, wire: Wire | None = None, label: str = ""
    ) -> Any:
        """Ask and note the answer; None when the broker closes the connection (noted too)."""
        answer: Any
        try:
            answer = self._exchange(wire or self.wire, request, response, version)
        except Closed:
            answer = None
            if wire is None:
                self._wire = None
        title = label or type(request).__name__.removesuffix("Request")
        self.note(f"{title} v{version}", CLOSED if answer is None else answer)
        return answer

    def quiet(self, request: Any, response: type[Any], version: int) -> Any:
        """Ask without a note: for what only prepares."""
        return self._exchange(self.wire, request, response, version)

    def _exchange(self, wire: Wire, request: Any, response: type[Any], version: int) -> Any:
        answer = wire.call(request, response, version)
        if self._broker.is_kafka and isinstance(request, ProduceRequest):
            # Apache Kafka fails about one in several thousand first appends to a partition with UNKNOWN_SERVER_ERROR.
            # No response announces that race. Where this error is the expected one, it comes again.
            partitions = {(topic.name, part.index) for topic in request.topic_data for part in topic.partition_data}
            if partitions - self._produced_to and set(codes(answer)) == {ErrorCode.UNKNOWN_SERVER_ERROR}:
                answer = wire.call(request, response, version)
            self._produced_to |= partitions
        return answer

    def note_if_answered(self, wire: Wire, sent: int, response: type[Any], version: int, label: str) -> None:
        """Note the answer to a request on its way, or that none came within a while."""
        wire.socket.settimeout(STALL_MS / 1000)
        try:
            self.note(label, wire.receive(sent, response, version))
        except TimeoutError:
            self.note(label, SILENT)

    def frame(self, label: str, payload: bytes, *, answers: bool = True) -> bytes | None:
        """Send bytes as one frame on a connection of its own; the raw answer, or None when the broker hangs up."""
        wire = self.another()
        try:
            wire.send_frame(payload)
            answer = wire.receive_frame() if answers else None
        except Closed:
            answer = None
        self.note(label, CLOSED if answer is None else answer)
        return answer

    def until(self, what: str, holds: Callable[[], bool]) -> None:
        """Wait for a state of the broker that no answer announces."""
        wait_until(holds, what)

    # Topics

    def topic(self, partitions: int = 1, suffix: str = "", **configs: str) -> Topic:
        """A topic of the scenario's own, served when this returns. `configs` with '_' for '.'."""
        name = self.name(suffix)
        wanted = CreatableTopic(name, partitions, 1)
        wanted.configs = [CreatableTopicConfig(key.replace("_", "."), value) for key, value in configs.items()]
        (made,) = self.quiet(CreateTopicsRequest([wanted], 30_000), CreateTopicsResponse, 7).topics
        assert made.error_code == 0, made
        self.served(name, partitions)
        return Topic(name, made.topic_id)

    def served(self, name: str, partitions: int = 1) -> None:
        """Wait until every partition leads (Apache Kafka names a leader before it does)."""
        asked = [ListOffsetsPartition(index, -1, -1) for index in range(partitions)]
        request = ListOffsetsRequest(-1, 0, [ListOffsetsTopic(name, asked)])

        def leads() -> bool:
            (topic,) = self.quiet(request, ListOffsetsResponse, 7).topics
            return all(part.error_code == 0 for part in topic.partitions)

        self.until(f"{name} is led", leads)

    def exists(self, name: str, wire: Wire | None = None) -> bool:
        """Whether Metadata knows the topic; it is not made by asking."""
        request = MetadataRequest([MetadataRequestTopic(name=name)], allow_auto_topic_creation=False)
        return bool((wire or self.wire).call(request, MetadataResponse, 12).topics[0].error_code == 0)

    def delete(self, topic: Topic) -> None:
        """Delete a topic and wait until neither Metadata nor Fetch knows it."""
        request = DeleteTopicsRequest([DeleteTopicState(topic.name)], timeout_ms=30_000)
        (gone,) = self.quiet(request, DeleteTopicsResponse, 6).responses
        assert gone.error_code == 0, gone
        read = FetchRequest(topics=[FetchTopic(topic.name, topic.id, [part()])])

        def forgotten() -> bool:
            reads = [self.quiet(read, FetchResponse, version).responses[0] for version in (12, 13)]
            return all(each.partitions[0].error_code in (3, 100) for each in reads) and not self.exists(topic.name)

        self.until(f"{topic.name} is gone", forgotten)

    # Data

    def produce(
        self,
        topic: Topic,
        records: Any,
        partition: int = 0,
        *,
        version: int = 9,
        acks: int = -1,
        timeout_ms: int = 30_000,
    ) -> Any:
        """One partition's batch; the answer."""
        data = TopicProduceData(topic.name, topic.id, [PartitionProduceData(partition, records)])
        return self.call(ProduceRequest(None, acks, timeout_ms, [data]), ProduceResponse, version)

    def fill(self, topic: Topic, *counts: int, partition: int = 0) -> None:
        """Batches with so many records each, unnoted: something to read."""
        for count in counts or (3,):
            data = TopicProduceData(topic.name, topic.id, [PartitionProduceData(partition, several(count, self.now))])
            answer = self.quiet(ProduceRequest(None, -1, 30_000, [data]), ProduceResponse, 9)
            assert answer.responses[0].partition_responses[0].error_code == 0, answer

    def fetch(self, topic: Topic, *parts: FetchPartition, version: int = 12, **more: Any) -> Any:
        """One topic without a session; at once unless `max_wait_ms` says otherwise."""
        asked = list(parts) or [part()]
        request = FetchRequest(
            topics=[FetchTopic(topic.name, topic.id, asked)],
            **{"max_wait_ms": 0, "min_bytes": 1, **more},
        )
        return self.call(request, FetchResponse, version)

    def offsets(
        self, topic: Topic, *asked: tuple[int, int], epoch: int = -1, version: int = 7, isolation: int = 0, **more: Any
    ) -> Any:
        """ListOffsets of (partition, timestamp) pairs."""
        parts = [ListOffsetsPartition(index, epoch, timestamp) for index, timestamp in asked]
        topics = [ListOffsetsTopic(topic.name, parts)]
        request = ListOffsetsRequest(-1, isolation, topics, **({"timeout_ms": 30_000} if version >= 10 else {}), **more)
        return self.call(request, ListOffsetsResponse, version)


def part(index: int = 0, offset: int = 0, **more: Any) -> FetchPartition:
    """What to fetch of one partition."""
    return FetchPartition(partition=index, fetch_offset=offset, **{"partition_max_bytes": 1 << 20, **more})
