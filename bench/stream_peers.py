"""Stream programs beside other stream processors: Nexmark beside Flink SQL, and a processor beside Quix Streams.

Each side is one process that runs a job again in every round, as a new application, from the same topics of one Moldau
broker. The results of every run are checked.
"""

from __future__ import annotations

import io
import math
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from itertools import count, repeat
from pathlib import Path
from statistics import geometric_mean
from string import Template

import confluent_kafka
import polars as pl

from bench.applications import PATIENCE_S
from bench.figures import Better, Ceiling, Figure
from bench.nexmark.decoding import decoding_seconds
from bench.nexmark.events import generate, json_values
from bench.peers import installation
from bench.peers.expected import EXPECTED, Topics, difference
from bench.peers.job_process import JobProcess
from bench.rows import Measured, Row, Scale
from bench.sides import ClientFailed, Side, Usage
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.wire.topic_admin import make_topic

UNIT = "events/CPU s"
INPUTS = {
    "q3": ("persons", "auctions"),
    "q5": ("bids",),
    "q7": ("bids",),
    "q8": ("persons", "auctions"),
    "q11": ("bids",),
}
SQL = installation.HERE / "flink_sql"
RISING_FROM = 1.05  # a JVM is warm once its last rates are below this multiple of its best one before them
STEADY_RUNS = 2  # a single slow run may be noise
WARM_UP_S = 600.0  # no further pass over the queries begins after this time
CLOSING_ID = 0  # of the last event of a topic, which closes the windows before it


class PeerRow(ABC):
    """Keeps a broker and the process of each side until `close`."""

    name: str
    own_brokers = True

    def __init__(self) -> None:
        self._stack = ExitStack()
        self._processes: dict[str, JobProcess] = {}
        self._topics: Topics = {}
        self._read_until: dict[str, int] = {}  # by result topic
        self._numbers = count()
        self._broker: MoldauBroker

    def close(self) -> None:
        self._stack.close()
        self._topics = {}

    @abstractmethod
    def _peer_job(self, bootstrap: str, application: str, job: str) -> str:
        """The line that makes the peer's process run a job."""

    def _start_broker(self, side: Side, name: str, jobs: Iterable[str]) -> MoldauBroker:
        broker = self._stack.enter_context(MoldauBroker(side.broker.directory.parent / name))
        for topic in (*self._topics, *jobs):
            make_topic(broker.bootstrap, topic, 1, {"retention.ms": "-1"})
        return broker

    def _start_process(self, side: Side, command: Sequence[str]) -> JobProcess:
        process = self._processes[side.name] = JobProcess(command, self._broker.directory / f"{side.name}-jobs.log")
        return self._stack.enter_context(closing(process))

    def _run(self, side: Side, job: str) -> Usage:
        """Raises ClientFailed if the results are wrong."""
        used = self._run_unchecked(side, job, self._broker.bootstrap)
        results, self._read_until[job] = committed_results(self._broker.bootstrap, job, self._read_until.get(job, 0))
        if wrong := difference(EXPECTED[job](self._topics), results):
            raise ClientFailed(f"{job} of {side.name} produced {wrong}")
        return used

    def _run_unchecked(self, side: Side, job: str, bootstrap: str) -> Usage:
        words = bootstrap, f"{side.name}-{job}-{next(self._numbers)}", job
        return self._processes[side.name].run(self._peer_job(*words) if side.name == "peer" else " ".join(words))


class Nexmark(PeerRow):
    """Five Nexmark queries in Moldau or in Flink SQL. An event is a record of a topic that the query reads."""

    name = "streams-nexmark"

    def __init__(self) -> None:
        super().__init__()
        what = "Nexmark over JSON, exactly once"
        peer = f"Flink SQL {installation.FLINK_VERSION}"
        self.rates = {query: Figure(f"{what}: {query}", UNIT, "synced", Better.HIGHER, peer) for query in INPUTS}
        self.mean = Figure(f"{what}: geometric mean", UNIT, "synced", Better.HIGHER, peer)
        self._is_rising = False
        self._nearly_empty: MoldauBroker
        self._start_s: dict[tuple[str, str], float] = {}  # the CPU time of a job with one record per topic

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (*self.rates.values(), self.mean)

    def warm_up(self, side: Side, scale: Scale) -> None:
        if not self._topics:
            events = scale.bulk_bytes // 1000
            # Only 8 % of the events are persons and auctions: so few would measure little but the start of a job.
            self._topics = {**generate(6 * events, bids=False), "bids": generate(events)["bids"]}
            self._broker, self._nearly_empty = (self._start_broker(side, name, INPUTS) for name in ("both", "empty"))
            for topic, frame in self._topics.items():
                produce_events(self._broker.bootstrap, topic, with_closing_event(frame))
                produce_events(self._nearly_empty.bootstrap, topic, frame.head(1))
        self._start_process(side, self._command(side))
        limit_s = WARM_UP_S if side.name == "peer" and scale.warm_jvm else 0.0
        if (rising := warm_up(INPUTS, partial(self._warm_up_run, side), limit_s)) and limit_s:
            self._is_rising = True
            print(f"{self.name}: NOT WARM: the peer's rate still rises for {', '.join(rising)}", file=sys.stderr)
        for query in INPUTS:
            self._start_s[side.name, query] = self._run_unchecked(side, query, self._nearly_empty.bootstrap).cpu_seconds

    def _command(self, side: Side) -> Sequence[str]:
        return installation.flink_command() if side.name == "peer" else _MOLDAU

    def _warm_up_run(self, side: Side, query: str) -> float:
        seconds = self._run(side, query).cpu_seconds
        compilers = self._processes[side.name].compiler_share
        print(f"{self.name}: {query} of {side.name}: {seconds:.2f} CPU s, compilers {compilers:.0%}", file=sys.stderr)
        return seconds

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        used = {query: self._run(side, query) for query in INPUTS}
        rates = {}
        for query in INPUTS:
            # Only a very short run, as with --quick, can be faster than its start.
            seconds = max(used[query].cpu_seconds - self._start_s[side.name, query], used[query].cpu_seconds / 4)
            rates[self.rates[query]] = self._events(query) / seconds
        total = Usage(sum(each.seconds for each in used.values()), sum(each.cpu_seconds for each in used.values()))
        return Measured({**rates, self.mean: geometric_mean(rates.values())}, total, self._is_rising)

    def ceilings(self, side: Side) -> dict[Figure, Ceiling]:
        bootstrap = self._broker.bootstrap
        rates = {self.rates[query]: self._events(query) / decoding_seconds(bootstrap, query) for query in INPUTS}
        rates[self.mean] = geometric_mean(rates.values())
        return {figure: Ceiling("fetching and decoding alone", rate) for figure, rate in rates.items()}

    def _events(self, query: str) -> int:
        return sum(self._topics[topic].height for topic in INPUTS[query])

    def _peer_job(self, bootstrap: str, application: str, job: str) -> str:
        script = self._broker.directory / f"{application}.sql"
        script.write_text(flink_script(job, bootstrap, application, script.with_suffix("")))
        return str(script)


class SqlNexmark(Nexmark):
    """The same five queries in Moldau's SQL, beside its DSL."""

    name = "sql-nexmark"

    def __init__(self) -> None:
        super().__init__()
        what = "Nexmark in SQL"
        peer = "Moldau's DSL"
        self.rates = {query: Figure(f"{what}: {query}", UNIT, "synced", Better.HIGHER, peer) for query in INPUTS}
        self.mean = Figure(f"{what}: geometric mean", UNIT, "synced", Better.HIGHER, peer)

    def warm_up(self, side: Side, scale: Scale) -> None:
        super().warm_up(side, replace(scale, warm_jvm=False))

    def _command(self, side: Side) -> Sequence[str]:
        return _MOLDAU if side.name == "peer" else (*_MOLDAU, "--sql")

    def _peer_job(self, bootstrap: str, application: str, job: str) -> str:
        return f"{bootstrap} {application} {job}"


class Processor(PeerRow):
    """A Python function with state for each bidder, in Moldau or in Quix Streams."""

    name = "streams-process"
    job = "highest-bids"
    topic = "bids-by-bidder"

    def __init__(self) -> None:
        super().__init__()
        what = "a Python processor with state over JSON, exactly once"
        peer = f"Quix Streams {installation.QUIX_VERSION}"
        self.rate = Figure(f"{what}: bids", UNIT, "synced", Better.HIGHER, peer)

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate,)

    def warm_up(self, side: Side, scale: Scale) -> None:
        if not self._topics:
            bids = generate(scale.bulk_bytes // 4000)["bids"]
            self._topics = {self.topic: bids}
            self._broker = self._start_broker(side, "both", [self.job])
            produce_events(self._broker.bootstrap, self.topic, bids, bids["bidder"].cast(pl.String))
        if side.name == "peer":  # its measurement begins at the first record, and it compiles nothing
            self._start_process(side, installation.quix_command())
        else:
            self._start_process(side, _MOLDAU)
            self._run(side, self.job)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        used = self._run(side, self.job)
        return Measured({self.rate: self._topics[self.topic].height / used.cpu_seconds}, used)

    def _peer_job(self, bootstrap: str, application: str, job: str) -> str:
        return f"{bootstrap} {application} {self._topics[self.topic].height}"


_MOLDAU = (sys.executable, "-m", "bench.stream_jobs")


def stream_peer_rows() -> list[Row]:
    return [Nexmark(), SqlNexmark(), Processor()]


def warm_up(
    jobs: Iterable[str], run: Callable[[str], float], limit_s: float, clock: Callable[[], float] = time.monotonic
) -> list[str]:
    """Run the jobs in turn, each until its CPU time stops falling. Returns those for which the time was too short."""
    deadline_s = clock() + limit_s
    rising = {job: list[float]() for job in jobs}
    while True:
        for job, seconds in list(rising.items()):
            seconds.append(run(job))
            if min(seconds[-STEADY_RUNS:]) * RISING_FROM >= min(seconds[:-STEADY_RUNS], default=math.inf):
                del rising[job]
        if not rising or clock() >= deadline_s:
            return list(rising)


def flink_script(query: str, bootstrap: str, application: str, checkpoints: Path) -> str:
    """The statements of a job that reads its topics to their end, and writes the topic `query`."""
    both = {"connector": "kafka", "format": "json", "properties.bootstrap.servers": bootstrap}
    source = {
        "properties.group.id": application,
        "properties.isolation.level": "read_committed",
        "scan.startup.mode": "earliest-offset",
        "scan.bounded.mode": "latest-offset",
    }
    sink = {
        "topic": query,
        "sink.delivery-guarantee": "exactly-once",
        "sink.transactional-id-prefix": application,
        "properties.transaction.timeout.ms": "600000",
        "properties.compression.type": "lz4",
    }
    options = {
        name: ", ".join(f"'{key}' = '{value}'" for key, value in (both | own).items())
        for name, own in (("source", source), ("sink", sink))
    }
    text = (SQL / "tables.sql").read_text() + (SQL / f"{query}.sql").read_text()
    return Template(text).substitute(options, checkpoints=checkpoints)


def with_closing_event(frame: pl.DataFrame) -> pl.DataFrame:
    """Append an event that is late enough to close all windows."""
    ids = [pl.lit(CLOSING_ID, pl.Int64).alias(name) for name in ("id", "auction", "bidder") if name in frame.columns]
    category = [pl.lit(0, pl.Int64).alias("category")] if "category" in frame.columns else []  # q3 skips it
    return pl.concat([frame, frame.tail(1).with_columns(pl.col("at") + 60_000, *ids, *category)])


def produce_events(
    bootstrap: str, topic: str, frame: pl.DataFrame, keys: Iterable[str | None] | None = None, partition: int = 0
) -> None:
    """Write each row as JSON, with its time."""
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": bootstrap, "linger.ms": 50, "compression.type": "lz4", "enable.idempotence": True}
    )
    values = (value for part in frame.iter_slices(100_000) for value in json_values(part))
    for value, key, at in zip(values, repeat(None) if keys is None else keys, frame["at"], strict=False):
        while True:
            try:
                producer.produce(topic, value, key, partition, timestamp=at)
                break
            except BufferError:
                producer.poll(0.1)
    if producer.flush(PATIENCE_S):
        raise ClientFailed(f"the broker did not take the records of {topic}")


def committed_results(bootstrap: str, topic: str, offset: int) -> tuple[pl.DataFrame, int]:
    """The committed results from an offset on, and the end offset. Only Flink closes the closing event's windows."""
    settings = {"bootstrap.servers": bootstrap, "group.id": "results", "enable.partition.eof": True}
    values: list[bytes] = []
    with closing(confluent_kafka.Consumer({**settings, "enable.auto.commit": False})) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, offset)])
        while (message := consumer.poll(PATIENCE_S)) is not None and not message.error():
            values.append(message.value())
        if message is None or message.error().code() != confluent_kafka.KafkaError._PARTITION_EOF:
            raise ClientFailed(f"{topic} could not be read: {message and message.error()}")
        end = message.offset()
    results = pl.read_ndjson(io.BytesIO(b"\n".join(values))) if values else pl.DataFrame()
    for name in {"auction", "bidder"}.intersection(results.columns):
        results = results.filter(pl.col(name) != CLOSING_ID)
    return results, end
