"""Runs the event store's real writer, planner and index for Apache Kafka on `ModelKafka`, and checks the history."""

from __future__ import annotations

import asyncio
import graphlib
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random

from moldau.client.errors import Unreachable
from moldau.core.base.backoff import Backoff
from moldau.eventstore.errors import Conflict, StreamCorrupt
from moldau.eventstore.logs.kafka.group_batch import encode_group
from moldau.eventstore.logs.kafka.intent_writer import IntentWriter, Transactions
from moldau.eventstore.logs.kafka.planning import Plan
from moldau.eventstore.logs.local_streams import LocalStreams
from moldau.eventstore.logs.log import EncodedEvent, StoredEvent, StreamQuery, StreamWrite
from tests.support.simulation.kafka_transactions import (
    ModelKafka,
    ModelSource,
    ModelTransactions,
    QueuedModelTransactions,
    VirtualTimeLoop,
)

EVENT = EncodedEvent("t", b"{}")


class Violation(Exception):
    """A promise of `EventLog` was broken."""


class UncheckedWriter(IntentWriter):
    """Relies on being the only writer. With a shared transactional id, this is the fenced writer."""

    async def _produce(self, plan: Plan) -> None:
        transactions: Transactions = self._transactions
        sends = [transactions.produce(partition, encode_group(writes, 0)) for partition, writes in plan.batches.items()]
        for partition, offset in zip(plan.batches, await asyncio.gather(*sends, return_exceptions=True), strict=True):
            if isinstance(offset, BaseException):
                raise offset
            for ends in plan.accepted.values():
                if partition in ends:
                    ends[partition] += offset - plan.positions[partition]

    async def _verify_unchanged(self, plan: Plan) -> None:
        pass


@dataclass(frozen=True)
class Scenario:
    writer: type[IntentWriter] = IntentWriter
    transactions: type[ModelTransactions] = QueuedModelTransactions
    source: type[ModelSource] = ModelSource
    processes: int = 3
    callers: int = 2  # in each process
    streams: str = "abcdef"
    partitions: int = 3
    fault_rate: float = 0.02
    seconds: float = 1.0


@dataclass
class Call:
    process: int
    writes: list[StreamWrite]
    checks: dict[str, int]
    outcome: dict[int, int] | Conflict | None = None  # None: unknown


@dataclass
class Simulation:
    scenario: Scenario
    kafka: ModelKafka
    calls: dict[str, Call] = field(default_factory=dict)
    acknowledged: Counter[str] = field(default_factory=Counter)  # versions
    seen: set[StoredEvent] = field(default_factory=set)

    async def process(self, number: int) -> None:
        """With faults, it is killed and restarted now and then. A kill ends no transaction."""
        scenario = self.scenario
        random = self.kafka.random
        while True:
            source = scenario.source(self.kafka)
            streams = LocalStreams(source, ":memory:", source.wait_past)
            writer = scenario.writer(streams, scenario.transactions(self.kafka), 1, Backoff(0.005, 0.25, random.random))
            tasks = [asyncio.create_task(self._caller(number, streams, writer)) for _ in range(scenario.callers)]
            try:
                life_s = random.uniform(0, 2 * scenario.seconds) if scenario.fault_rate else None
                for failed in (await asyncio.wait(tasks, timeout=life_s, return_when=asyncio.FIRST_COMPLETED))[0]:
                    failed.result()
            finally:
                tasks += [writer._task] if writer._task else []
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
                streams.close()

    async def _caller(self, process: int, streams: LocalStreams, writer: IntentWriter) -> None:
        random = self.kafka.random
        while True:
            with suppress(Unreachable):
                names = random.sample(self.scenario.streams, random.randint(1, min(3, len(self.scenario.streams))))
                versions = {name: await self._read(streams, name) for name in names}
                written = names[: random.randint(1, min(2, len(names)))]
                writes = [StreamWrite(name, versions.pop(name), [EVENT] * random.randint(1, 2)) for name in written]
                await self._write(writer, Call(process, writes, versions))

    async def _read(self, streams: LocalStreams, name: str) -> int:
        known = self.acknowledged[name]
        try:
            (page,) = await streams.read_streams([StreamQuery(name, limit=1, backwards=True)])
        except StreamCorrupt as error:
            raise Violation(f"versions: {error}") from None
        if page.version < known:
            raise Violation(f"stale read: {name} at {page.version}, after {known} was acknowledged")
        self.seen.update(page.events)
        return page.version

    async def _write(self, writer: IntentWriter, call: Call) -> None:
        id = f"call-{len(self.calls)}"
        self.calls[id] = call
        stream, expected, events = call.writes[0]
        try:
            if len(call.writes) == 1 and not call.checks:
                first = await writer.append(stream, events, expected, id)
                call.outcome = {self.kafka.partition_of(stream): first + len(events)}
            else:
                call.outcome = dict(await writer.commit(call.writes, call.checks, id))
        except Conflict as conflict:
            call.outcome = conflict
        except StreamCorrupt as error:
            raise Violation(f"versions: {error}") from None
        else:
            for stream, expected, events in call.writes:
                self.acknowledged[stream] = max(self.acknowledged[stream], expected + len(events))

    def check(self) -> None:
        """Raises Violation."""
        committed = self.kafka.committed()
        versions: Counter[str] = Counter()
        stored: dict[str, list[StoredEvent]] = {}
        for event in committed:
            versions[event.stream] += 1
            if event.version != versions[event.stream]:
                raise Violation(f"versions: {event} follows version {versions[event.stream] - 1}")
            stored.setdefault(event.id, []).append(event)
        if dirty := self.seen - set(committed):
            raise Violation(f"dirty read: {dirty}")
        for id, call in self.calls.items():
            events = stored.get(id, [])
            if events and len(events) != sum(len(write.events) for write in call.writes):
                raise Violation(f"not atomic: {call} left {events}")
            if isinstance(call.outcome, Conflict):
                if events or not call.outcome.expected < call.outcome.actual <= versions[call.outcome.stream]:
                    raise Violation(f"false conflict: {call}")
            elif call.outcome is not None and call.outcome != {event.partition: event.offset + 1 for event in events}:
                raise Violation(f"lost write: {call} left {events}")
        self._check_serializable(committed)

    def _check_serializable(self, committed: list[StoredEvent]) -> None:
        """A call comes after the writer of each version that it expected, and before the writer of the next."""
        author = {(event.stream, event.version): event.id for event in committed}
        order: graphlib.TopologicalSorter[str] = graphlib.TopologicalSorter()
        for id in set(author.values()):
            call = self.calls[id]
            for stream, version in [*(write[:2] for write in call.writes), *call.checks.items()]:
                order.add(id, author.get((stream, version), ""))
                if (later := author.get((stream, version + 1), id)) != id:
                    order.add(later, id)
        try:
            order.prepare()
        except graphlib.CycleError as cycle:
            raise Violation(f"write skew: {cycle.args[1]}") from None

    def successes(self) -> list[int]:
        """Acknowledged calls of each process."""
        counts = Counter(call.process for call in self.calls.values() if isinstance(call.outcome, dict))
        return [counts[number] for number in range(self.scenario.processes)]


def simulate(scenario: Scenario, seed: int) -> Simulation:
    """Raises Violation."""

    async def main() -> Simulation:
        simulation = Simulation(scenario, ModelKafka(Random(seed), scenario.partitions, scenario.fault_rate))
        tasks = [asyncio.create_task(simulation.process(number)) for number in range(scenario.processes)]
        for failed in (await asyncio.wait(tasks, timeout=scenario.seconds, return_when=asyncio.FIRST_COMPLETED))[0]:
            failed.result()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.sleep(2)  # delayed requests arrive, and open transactions time out
        simulation.check()
        return simulation

    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        return runner.run(main())
