"""The rows of the benchmark. Each warms up both brokers on itself, then gives one value per figure and round.

A row never looks at which broker it drives.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from typing import Protocol, runtime_checkable

from bench.ceilings import echo_server, loopback_copy, synced_appends
from bench.figures import Better, Ceiling, Figure
from bench.sides import PARTITIONS, PLAINTEXT, Side, Usage, librdkafka, produce_bulk, run_program

GB = 1e9
PRODUCE_VERSION = 9
WARM_UPS = 1  # unmeasured rounds of bulk produce on each side; a JVM gets more (`bench.jit`)
BATCH_BYTES = 1_000_000  # one record per batch; the librdkafka rows measure batches of many records


@dataclass(frozen=True, slots=True)
class Scale:
    """Durations and volumes. `quick` only tests the harness: its figures mean little."""

    rounds: int = 3
    seconds: float = 2.0
    warm_up_seconds: float = 2.0
    bulk_bytes: int = 1_000_000_000
    idle_seconds: float = 3.0
    warm_jvm: bool = True
    repeats_max: int = 0

    @classmethod
    def quick(cls) -> Scale:
        return cls(rounds=2, seconds=1.0, warm_up_seconds=1.5, bulk_bytes=100_000_000, idle_seconds=0.5, warm_jvm=False)


@dataclass(frozen=True, slots=True)
class Measured:
    """One round on one side: a value per figure, and what the broker used."""

    values: dict[Figure, float]
    usage: Usage
    is_rising: bool = False  # the side's own warm-up has not finished


class Row(Protocol):
    """`own_brokers`: the row starts and stops its brokers itself."""

    name: str
    own_brokers: bool

    @property
    def figures(self) -> tuple[Figure, ...]: ...

    def warm_up(self, side: Side, scale: Scale) -> None: ...

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured: ...


@runtime_checkable
class HasCeilings(Protocol):
    """A row that measures what limits its figures, after each round."""

    def ceilings(self, side: Side) -> dict[Figure, Ceiling]: ...


@runtime_checkable
class HasJvms(Protocol):
    """A row that keeps JVMs of its own running. It gets unmeasured rounds until they are warm."""

    def jvm_pids(self, side: Side) -> list[int]: ...


@runtime_checkable
class Closable(Protocol):
    """A row that keeps processes between its rounds."""

    def close(self) -> None: ...


def size_label(size: int) -> str:
    """The size of a record, in words."""
    return "1 KB" if size == 1024 else f"{size} B"


def of_volume(what: str, mode: str) -> tuple[Figure, Figure]:
    """How fast bytes move, and what a GB of them costs the broker."""
    return (
        Figure(f"{what}: rate", "MB/s", mode, Better.HIGHER),
        Figure(f"{what}: broker CPU per GB", "s", mode),
    )


@dataclass(slots=True)
class Start:
    """From process start, on a directory that was closed cleanly, to the first acknowledged record; then idle."""

    name: str = "start"
    own_brokers: bool = True
    time: Figure = field(init=False)
    memory: Figure = field(init=False)

    def __post_init__(self) -> None:
        self.time = Figure("start to first acknowledged record", "s", "page-cache")
        self.memory = Figure("idle memory", "MB", "page-cache")

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.time, self.memory)

    def warm_up(self, side: Side, scale: Scale) -> None:
        side.broker.start()
        side.make_topic("first", 1, "page-cache")
        side.broker.stop()
        self.measure(side, scale, -1)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        broker = side.broker
        begun_ns = time.monotonic_ns()
        broker.launch()
        answer = run_program("produce_load", host=broker.host, port=broker.port, topic="first", first=1)
        elapsed = (answer["first_ns"] - begun_ns) / 1e9
        used = Usage(elapsed, broker.cpu_seconds())
        time.sleep(scale.idle_seconds)
        memory = broker.rss_bytes() / 1e6
        broker.stop()
        return Measured({self.time: elapsed, self.memory: memory}, used)


@dataclass(slots=True)
class SmallProduce:
    """Requests with acks=all in a closed loop of `connections`, each of one 100-byte record (`at_once`: one for every
    partition)."""

    connections: int
    mode: str
    partitions: int = 1
    at_once: bool = False
    topics: int = 1
    version: int = PRODUCE_VERSION
    over: str = PLAINTEXT
    nodes: int = 1
    own_brokers: bool = False
    name: str = field(init=False)
    rate: Figure = field(init=False)
    p50: Figure = field(init=False)
    p99: Figure = field(init=False)
    cpu: Figure = field(init=False)

    def __post_init__(self) -> None:
        plural = "connection" if self.connections == 1 else "connections"
        what = f"small produce, {self.connections} {plural}"
        self.name = f"small-{self.connections}-{self.mode}"
        if self.partitions > 1:
            what += f", {self.partitions} partitions" + " at once" * self.at_once
            self.name += f"-{self.partitions}" + "-at-once" * self.at_once
        if self.topics > 1:
            what += f", {self.topics:,} topics"
            self.name += f"-topics-{self.topics}"
        if self.version != PRODUCE_VERSION:
            what += f", version {self.version}"
            self.name += f"-v{self.version}"
        what, self.name = on_nodes(self.nodes, *over(self.over, what, self.name))
        self.rate = Figure(f"{what}: rate", "requests/s", self.mode, Better.HIGHER)
        self.p50 = Figure(f"{what}: p50", "us", self.mode)
        self.p99 = Figure(f"{what}: p99", "us", self.mode)
        self.cpu = Figure(f"{what}: broker CPU per request", "us", self.mode)

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.p50, self.p99, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        if self.topics > 1:
            side.make_topics([f"{self.name}-{number}" for number in range(self.topics)], self.mode)
        else:
            side.make_topic(self.name, self.partitions, self.mode)
        self._run(side, scale.warm_up_seconds * self.nodes)  # one JVM per node compiles, on the same processors

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        with side.usage() as used:
            answer = self._run(side, scale.seconds)
        return Measured(
            {
                self.rate: answer["rate"],
                self.p50: answer["p50_us"],
                self.p99: answer["p99_us"],
                self.cpu: used.cpu_seconds / answer["requests"] * 1e6,
            },
            used,
        )

    def ceilings(self, side: Side) -> dict[Figure, Ceiling]:
        if self.partitions * self.topics * self.nodes > 1 or self.over != PLAINTEXT:
            return {}
        found = [echo_server(self.connections)]
        if self.mode == "synced":
            found.append(synced_appends(side.broker.directory, self.connections))
        return {self.rate: min(found, key=lambda each: each.value)}

    def _run(self, side: Side, seconds: float) -> dict[str, float]:
        return run_program(
            "produce_load",
            **side.way(self.over),
            topic=self.name,
            partitions=self.partitions,
            each=self.partitions if self.at_once else 1,
            topics=self.topics,
            version=self.version,
            connections=self.connections,
            seconds=seconds,
            warmup=0,
        )


@dataclass(slots=True)
class BulkProduce:
    """librdkafka with its default batching, acks=all, records of one size; a new topic each round.

    With several nodes also the memory that all of them have after it.
    """

    size: int
    mode: str
    over: str = PLAINTEXT
    idempotent: bool = False
    nodes: int = 1
    own_brokers: bool = False
    name: str = field(init=False)
    rate: Figure = field(init=False)
    cpu: Figure = field(init=False)
    memory: Figure = field(init=False)

    def __post_init__(self) -> None:
        what, self.name = over(
            self.over, f"bulk produce, {size_label(self.size)} records", f"bulk-produce-{self.size}-{self.mode}"
        )
        what = what + ", idempotent" * self.idempotent
        self.name = self.name + "-idempotent" * self.idempotent
        what, self.name = on_nodes(self.nodes, what, self.name)
        self.rate, self.cpu = of_volume(what, self.mode)
        self.memory = Figure(f"{what}: memory", "MB", self.mode)

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu) if self.nodes == 1 else (self.rate, self.cpu, self.memory)

    def warm_up(self, side: Side, scale: Scale) -> None:
        for number in range(WARM_UPS):
            self.measure(side, scale, number - WARM_UPS)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        volume = scale.bulk_bytes // 2
        topic = f"{self.name}-{round_number + WARM_UPS}"
        side.make_topic(topic, PARTITIONS, self.mode)
        with side.usage() as used:
            safe = str(self.idempotent).lower()
            answer = produce_bulk(side, topic, self.size, volume, protocol=self.over, idempotent=safe)
        values = {self.rate: answer["mb_per_second"], self.cpu: used.cpu_seconds / answer["bytes"] * GB}
        if self.nodes > 1:
            values[self.memory] = side.memory_bytes() / 1e6
        side.delete_topic(topic)
        return Measured(values, used)

    def ceilings(self, side: Side) -> dict[Figure, Ceiling]:
        return {self.rate: loopback_copy()} if self.mode == "page-cache" and self.nodes == 1 else {}


@dataclass(slots=True)
class FullRecords:
    """Batches of 1 MB over TLS by OpenSSL itself: records of 16 KB, as Java's clients send them, and a cheap client."""

    own_brokers: bool = False
    name: str = "bulk-produce-full-tls-records"
    rate: Figure = field(init=False)
    cpu: Figure = field(init=False)

    def __post_init__(self) -> None:
        what = "bulk produce, TLS records of 16 KB"
        self.rate, self.cpu = of_volume(what, "page-cache")

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        self.measure(side, scale, -1)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        topic = f"{self.name}-{round_number + 1}"
        side.make_topic(topic, PARTITIONS, "page-cache")
        with side.usage() as used:
            answer = run_program(
                "produce_load",
                **side.way("SSL"),
                topic=topic,
                partitions=PARTITIONS,
                connections=PARTITIONS,
                size=BATCH_BYTES,
                seconds=scale.seconds / 2,
                warmup=0,
            )
        side.delete_topic(topic)
        volume = answer["requests"] * BATCH_BYTES
        rate = answer["rate"] * BATCH_BYTES / 1e6
        return Measured({self.rate: rate, self.cpu: used.cpu_seconds / volume * GB}, used)


@dataclass(slots=True)
class BulkConsume:
    """librdkafka reads one topic of 1 KB records from its start, all of it in the page cache."""

    over: str = PLAINTEXT
    size: int = 1024
    own_brokers: bool = False
    name: str = field(init=False)
    rate: Figure = field(init=False)
    cpu: Figure = field(init=False)

    def __post_init__(self) -> None:
        what, self.name = over(self.over, "bulk consume, 1 KB records", "bulk-consume")
        self.rate, self.cpu = of_volume(what, "page-cache")

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        side.make_topic(self.name, PARTITIONS, "page-cache")
        produce_bulk(side, self.name, self.size, scale.bulk_bytes)
        self.measure(side, scale, -1)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        with side.usage() as used:
            answer = run_program(
                "bulk",
                "consume",
                library=librdkafka(),
                **side.settings(self.over),
                topic=self.name,
                partitions=PARTITIONS,
                records=scale.bulk_bytes // self.size,
            )
        return Measured(
            {self.rate: answer["mb_per_second"], self.cpu: used.cpu_seconds / answer["bytes"] * GB},
            used,
        )

    def ceilings(self, side: Side) -> dict[Figure, Ceiling]:
        return {self.rate: loopback_copy()}


@dataclass(slots=True)
class FanOut:
    """Many consumers read the same partition from its start, all at once; it is in the page cache."""

    consumers: int
    size: int = 1024
    own_brokers: bool = False
    name: str = field(init=False)
    rate: Figure = field(init=False)
    cpu: Figure = field(init=False)
    _records: int = field(init=False, default=0)

    def __post_init__(self) -> None:
        self.name = f"fan-out-{self.consumers}"
        what = f"fan-out to {self.consumers} consumers"
        self.rate, self.cpu = of_volume(what, "page-cache")

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        side.make_topic(self.name, 1, "page-cache")
        self._records = scale.bulk_bytes // self.size // 20
        produce_bulk(side, self.name, self.size, self._records * self.size, partitions=1)
        self.measure(side, scale, -1)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        return read_at_once(side, self, self._records)


class ReadAtOnce(Protocol):
    """A row whose consumers read the same partition at once."""

    name: str
    consumers: int
    rate: Figure
    cpu: Figure


def read_at_once(side: Side, row: ReadAtOnce, upto: int, *, isolation: int = 0) -> Measured:
    """The broker's cost when every consumer of `row` reads its topic up to the offset `upto`."""
    with side.usage() as used:
        answer = run_program(
            "fan_out",
            host=side.broker.host,
            port=side.broker.port,
            topic=row.name,
            upto=upto,
            consumers=row.consumers,
            isolation=isolation,
        )
    return Measured({row.rate: answer["mb_per_second"], row.cpu: used.cpu_seconds / answer["bytes"] * GB}, used)


@dataclass(slots=True)
class EndToEnd:
    """Single records at a steady rate, acks=all, from send to receive by a long-polling consumer."""

    mode: str
    a_second: int
    own_brokers: bool = False
    name: str = field(init=False)
    p50: Figure = field(init=False)
    p99: Figure = field(init=False)

    def __post_init__(self) -> None:
        self.name = f"end-to-end-{self.mode}"
        what = f"end to end at {self.a_second:,} records/s"
        self.p50 = Figure(f"{what}: p50", "us", self.mode)
        self.p99 = Figure(f"{what}: p99", "us", self.mode)

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.p50, self.p99)

    def warm_up(self, side: Side, scale: Scale) -> None:
        # A run of its own: the first seconds of a JVM would otherwise be most of what is seen.
        self._run(side, scale.warm_up_seconds * 2, "warm-up")

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        with side.usage() as used:
            answer = self._run(side, scale.seconds, str(round_number))
        return Measured({self.p50: answer["p50_us"], self.p99: answer["p99_us"]}, used)

    def _run(self, side: Side, seconds: float, suffix: str) -> dict[str, float]:
        topic = f"{self.name}-{suffix}"
        side.make_topic(topic, 1, self.mode)
        return run_program(
            "end_to_end",
            host=side.broker.host,
            port=side.broker.port,
            topic=topic,
            rate=self.a_second,
            seconds=seconds,
            warmup=0.5,
        )


@dataclass(slots=True)
class Handshakes:
    """New connections under TLS, one after the other: a whole handshake and one small request each."""

    own_brokers: bool = False
    name: str = "handshakes"
    rate: Figure = field(init=False)
    cpu: Figure = field(init=False)

    def __post_init__(self) -> None:
        self.rate = Figure("new connections under TLS: rate", "handshakes/s", "page-cache", Better.HIGHER)
        self.cpu = Figure("new connections under TLS: broker CPU per handshake", "us", "page-cache")

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        self._run(side, scale.warm_up_seconds)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        with side.usage() as used:
            answer = self._run(side, scale.seconds)
        return Measured({self.rate: answer["rate"], self.cpu: used.cpu_seconds / answer["handshakes"] * 1e6}, used)

    def _run(self, side: Side, seconds: float) -> dict[str, float]:
        return run_program("handshakes", **side.way("SSL"), seconds=seconds)


def over(protocol: str, what: str, name: str) -> tuple[str, str]:
    """A figure's label and a row's name, with the listener's protocol added unless it is plaintext."""
    if protocol == PLAINTEXT:
        return what, name
    return f"{what}, over {protocol}", f"{name}-{protocol.lower().replace('_', '-')}"


def on_nodes(nodes: int, what: str, name: str) -> tuple[str, str]:
    """The same for rows on a cluster."""
    return (what, name) if nodes == 1 else (f"{what}, {nodes} nodes", f"{name}-nodes-{nodes}")


def all_rows() -> list[Row]:
    """Return this module's rows, in the order in which they run."""
    return [
        Start(),
        SmallProduce(1, "page-cache"),
        SmallProduce(10, "page-cache"),
        SmallProduce(100, "page-cache"),
        SmallProduce(100, "page-cache", version=7),  # as aiokafka and Faust send it
        SmallProduce(1, "synced"),
        SmallProduce(10, "synced"),
        SmallProduce(100, "synced"),
        # The peer syncs several partitions in parallel, so Moldau gains less here.
        SmallProduce(10, "synced", partitions=PARTITIONS),
        SmallProduce(100, "synced", partitions=PARTITIONS),
        SmallProduce(100, "synced", partitions=100),
        SmallProduce(10, "synced", partitions=100, at_once=True),
        BulkProduce(1024, "page-cache"),
        BulkProduce(100, "page-cache"),
        BulkProduce(1024, "page-cache", idempotent=True),
        BulkProduce(1024, "synced"),
        BulkProduce(100, "synced"),
        BulkConsume(),
        FanOut(50),
        EndToEnd("page-cache", 2_000),
        # The peer does not sync 2,000 times a second: a rate that both can keep.
        EndToEnd("synced", 500),
        Handshakes(),
        FullRecords(),
        *secured_rows("SSL"),
        *secured_rows("SASL_SSL"),
    ]


def secured_rows(protocol: str) -> list[Row]:
    """The most common client workloads, on a TLS listener."""
    return [
        SmallProduce(10, "page-cache", over=protocol),
        BulkProduce(1024, "page-cache", over=protocol),
        BulkConsume(over=protocol),
    ]
