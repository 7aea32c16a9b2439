"""A load from a snapshot folds fewer events, and gives what a load without it gives."""

from __future__ import annotations

import asyncio
import itertools
import tracemalloc
from collections import defaultdict
from collections.abc import Sequence
from datetime import UTC, datetime
from random import Random
from typing import Any

import msgspec
import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.errors import Unreachable
from moldau.eventstore import Decider, MemoryLog, Snapshots, Store, StoreError
from moldau.eventstore.logs.log import EncodedEvent, EventLog, StreamPage, StreamQuery
from moldau.eventstore.logs.topic_log import TopicLog
from moldau.eventstore.states.snapshot_log import Snapshot, SnapshotLog
from tests.support.apps.accounts import EVENTS, Account, Deposited
from tests.support.apps.event_store_connections import Logs, Run
from tests.support.wire.topic_admin import delete_records


class Amounts:
    """A decider with a mutable state, which counts the events that it folds."""

    def __init__(self, state: Any = list[int], **settings: Any) -> None:
        self.folded = 0
        snapshots = Snapshots("amounts", state, **{"every": 10, **settings})
        self.decider = Decider[int, list[int]](list, self._decide, self._evolve, snapshots=snapshots)

    def _decide(self, amount: int, amounts: list[int]) -> list[Deposited]:
        amounts.append(-1)  # must reach no snapshot
        return [Deposited(amount)]

    def _evolve(self, amounts: list[int], event: Deposited) -> list[int]:
        self.folded += 1
        amounts.append(event.amount)
        return amounts

    async def load(self, log: EventLog, as_of: Any = None) -> tuple[list[int], int]:
        """The state in a new process, and the number of events that it took."""
        async with Store("t", EVENTS, log=log) as store:
            self.folded = 0
            amounts, _ = await store.load(self.decider, "a", as_of=as_of)
            return amounts, self.folded


async def deposit(log: EventLog, amounts: Sequence[int]) -> None:
    async with Store("t", EVENTS, log=log) as store:
        await store.append("a", [Deposited(amount) for amount in amounts])


def test_a_snapshot_serves_another_process(run: Run) -> None:
    async def case(logs: Logs) -> None:
        amounts = Amounts(timeout=60)
        await deposit(logs(), range(9))
        async with Store("t", EVENTS, log=logs()) as store:
            await store.handle(amounts.decider, "a", 9)
        await deposit(logs(), [10, 11])
        assert await amounts.load(logs()) == (list(range(12)), 2)
        assert await amounts.load(logs(), as_of=11) == (list(range(11)), 1)
        assert await amounts.load(logs(), as_of=9) == (list(range(9)), 9)
        async with Store("t", EVENTS, log=logs()) as store:
            await store.handle(amounts.decider, "a", 12)
            await store.atomically(lambda tx: tx.handle(amounts.decider, "a", 13))
            assert await store.load(amounts.decider, "a") == (list(range(14)), 14)

    run(case)


@pytest.mark.parametrize("changed", [{"version": 2}, {"state": list[int | None]}])
def test_another_version_or_type_starts_again(changed: dict[str, Any]) -> None:
    async def case() -> None:
        await deposit(log := MemoryLog(), range(10))
        assert [(await Amounts().load(log))[1] for _ in range(2)] == [10, 0]
        assert [(await Amounts(**changed).load(log))[1] for _ in range(2)] == [10, 0]
        assert (await Amounts().load(log))[1] == 0  # both releases may run side by side

    asyncio.run(case())


@pytest.mark.parametrize("same_id", [False, True], ids=["recreated", "restored"])
@pytest.mark.parametrize("count", [3, 10, 12])
def test_a_snapshot_of_other_events_is_not_used(same_id: bool, count: int) -> None:
    async def case() -> None:
        old, new = MemoryLog(), MemoryLog()
        await deposit(old, range(10))
        await Amounts().load(old)
        new._siblings, new.identity = old._siblings, old.identity if same_id else new.identity
        await deposit(new, [7] * count)
        assert await Amounts().load(new, as_of=count) == await Amounts().load(new) == ([7] * count, count)
        assert await Amounts().load(new) == ([7] * count, 3 if count == 3 else 0)

    asyncio.run(case())


class ShortenedLog(MemoryLog):
    start = 0

    def _answer(self, query: StreamQuery) -> StreamPage:
        page = super()._answer(query)
        return page._replace(events=[e for e in page.events if e.offset >= self.start], start_offset=self.start)


def test_a_snapshot_does_not_hide_that_events_were_deleted() -> None:
    async def case() -> None:
        await deposit(log := ShortenedLog(), range(10))
        await Amounts().load(log)
        log.start = 2
        with pytest.raises(StoreError, match="before version 3 were deleted"):
            await Amounts().load(log)

    asyncio.run(case())


@pytest.mark.parametrize(
    "backend", [pytest.param("native", marks=pytest.mark.slow), pytest.param("kafka", marks=pytest.mark.external)]
)
def test_a_snapshot_ends_with_its_events_on_a_broker(run: Run, backend: str) -> None:
    async def case(logs: Logs) -> None:
        amounts = Amounts(timeout=60)
        log = logs()
        assert isinstance(log, TopicLog)
        connection = log.connection
        topic = log._topic.name
        await deposit(log, range(10))
        assert [(await amounts.load(logs()))[1] for _ in range(2)] == [10, 0]

        await asyncio.to_thread(delete_records, connection, {(topic, 0): 2})
        with pytest.raises(StoreError, match="before version 3 were deleted"):
            await amounts.load(logs())
        await asyncio.to_thread(delete_records, connection, {(topic, 0): 10})
        await deposit(logs(), [7] * 10)
        if backend == "native":
            with pytest.raises(StoreError, match="before version 11 were deleted"):
                await amounts.load(logs())
        else:  # the stream has started again, and has reached the snapshot's version
            assert [await amounts.load(logs()) for _ in range(2)] == [([7] * 10, 10), ([7] * 10, 0)]

        await asyncio.to_thread(Admin(connection).delete_topic, topic)
        await deposit(logs(), [8] * 10)
        assert await amounts.load(logs()) == ([8] * 10, 10)

    run(case, 1)


def test_past_states_equal_those_without_snapshots_though_clocks_differ() -> None:
    async def case() -> None:
        random = Random(1)
        ticks = itertools.count()
        log = MemoryLog(now_ms=lambda: 1000 * (next(ticks) + random.randrange(5)))
        amounts = Amounts(every=5)
        for amount in range(40):
            await deposit(log, [amount])
            await amounts.load(log)
        plain = Decider[int, list[int]](list, amounts.decider.decide, amounts.decider.evolve)
        async with Store("t", EVENTS, log=log) as store:
            for as_of in [*range(41), *(datetime.fromtimestamp(second, UTC) for second in range(55))]:
                expected, version = await store.load(plain, "a", as_of=as_of)
                assert await amounts.load(log, as_of) == (expected, version % 5)

    asyncio.run(case())


@pytest.mark.parametrize("failure", ["open", "read_streams", "append", "hang", "garbage"])
def test_a_failing_snapshot_fails_no_command(
    failure: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def fail(*_: Any) -> None:
        if failure == "hang":
            await asyncio.Event().wait()
        raise Unreachable("down")

    async def case() -> None:
        await deposit(log := MemoryLog(), range(10))
        snapshots = log.sibling("snapshots")
        amounts = Amounts(timeout=0.01 if failure == "hang" else 60)
        if failure == "garbage":
            await amounts.load(log)
            await snapshots.append(next(iter(snapshots._streams)), [EncodedEvent("", b"?")], 1, "")
        else:
            monkeypatch.setattr(snapshots, "open" if failure == "hang" else failure, fail)
        async with Store("t", EVENTS, log=log) as store:
            for amount in range(10, 35):
                await store.handle(amounts.decider, "a", amount)
            assert await store.load(amounts.decider, "a") == (list(range(35)), 35)

    monkeypatch.setattr("moldau.eventstore.states.snapshot_keeper.CLOSE_WAIT_S", 0.01 if failure == "hang" else 60)
    asyncio.run(case())
    assert len(caplog.records) in ((0,) if failure == "garbage" else (1, 2))


def test_a_state_that_reads_back_differently_is_not_stored(caplog: pytest.LogCaptureFixture) -> None:
    def evolve(counts: dict[int, int], event: Deposited) -> dict[int, int]:
        counts[event.amount] += 1
        return counts

    async def case() -> None:
        snapshots = Snapshots("counts", dict[int, int], every=1)
        decider = Decider[Any, Any](lambda: defaultdict(int), lambda n, _: [Deposited(n)], evolve, snapshots=snapshots)
        log = MemoryLog()
        for amount in range(2):
            async with Store("t", EVENTS, log=log) as store:
                await store.handle(decider, "a", amount)
        assert await log.sibling("snapshots").end(0) == 0

    asyncio.run(case())
    assert "state is of type defaultdict and comes back as dict" in caplog.text


def test_a_stream_that_is_gone_when_its_snapshot_is_due_gets_none(caplog: pytest.LogCaptureFixture) -> None:
    async def case() -> None:
        log = MemoryLog()
        async with Store("t", EVENTS, log=log) as store:
            store._loader.snapshots.reached(Amounts().decider, "gone", 10)
        assert await log.sibling("snapshots").end(0) == 0

    asyncio.run(case())
    assert caplog.records == []


def test_a_stored_snapshot_stays_readable() -> None:
    stored = (
        b'{"type":"moldau.snapshot","version":2,"first_offset":0,"last_event":"2:1:5:0","latest_ms":5,'
        b'"state":"eJyrVsovz0stUrJScszLU9JRSkrMScxLTlWyMq0FAHtcCKg=","sealed":false}'
    )
    snapshots = SnapshotLog(Store("t", EVENTS, log=MemoryLog()).parts)
    restored = asyncio.run(snapshots.restore(Snapshots("a", Account), msgspec.json.decode(stored, type=Snapshot)))
    assert restored is not None
    assert restored.state() == Account("Ann", 5)


@pytest.mark.slow
@pytest.mark.parametrize("mutable", [False, True])
def test_a_long_stream_is_not_held_in_memory(mutable: bool) -> None:
    class FreshPages(MemoryLog):
        """Like a broker's, its pages are new objects."""

        def _answer(self, query: StreamQuery) -> StreamPage:
            page = super()._answer(query._replace(limit=min(query.limit, 20)))
            return page._replace(events=[each._replace(data=each.data + b" " * 10_000) for each in page.events])

    def evolve(total: Any, event: Deposited) -> Any:
        return type(total)([total[0] + event.amount])

    async def case() -> None:
        decider = Decider[Any, Any](lambda: [0] if mutable else (0,), lambda *_: [Deposited(1)], evolve)
        await deposit(log := FreshPages(), [1] * 1000)
        async with Store("t", EVENTS, log=log, cache_bytes=500_000 if mutable else 1 << 30) as store:
            tracemalloc.start()
            try:
                await store.handle(decider, "a", None)
                (total,), _ = await store.load(decider, "a")
                _, peak = tracemalloc.get_traced_memory()
            finally:
                tracemalloc.stop()
        assert total == 1001
        assert peak < 3_000_000  # the stream has 10 MB

    asyncio.run(case())
