"""Importing the history of another store."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from moldau.eventstore import Decider, MemoryLog, PastEvent, Store, StoreError, SyncStore
from tests.support.apps.accounts import EVENTS, Deposited
from tests.support.brokers.in_process import InProcessBroker

START = datetime(2011, 3, 4, 5, 6, 7, 8000, UTC)
TOTAL = Decider(int, lambda amount, _: [Deposited(amount)], lambda total, event: total + event.amount)
HISTORY = [
    PastEvent("abc"[at % 3], at // 3 + 1, Deposited(at), START + timedelta(days=at), f"old-{at}", {"line": at})
    for at in range(450)
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("backend", "partitions"), [("memory", 1), ("native", 3), pytest.param("kafka", 3, marks=pytest.mark.external)]
)
def test_a_history_keeps_its_times_ids_and_order(run, partitions):
    async def case(logs):
        async with Store("t", EVENTS, log=logs()) as store:
            assert await store.import_history(HISTORY[:100]) == (100, 0, 0)
            assert await store.import_history(iter(HISTORY)) == (350, 100, 0)
            found = [
                PastEvent(each.stream, each.version, each.event, each.time, each.id, {"line": each.metadata["line"]})
                async for each in store.read_all()
            ]
            assert (found if partitions == 1 else sorted(found, key=lambda each: each.time)) == HISTORY
            assert await store.load(TOTAL, "b", as_of=START + timedelta(days=5)) == (1 + 4, 2)
            assert (await store.handle(TOTAL, "b", 1, id="old-4")).version == 2
            assert (await store.handle(TOTAL, "b", 1)).version == 151
            await store.delete("a")
            assert await store.import_history(HISTORY) == (0, 300, 150)

    run(case, partitions)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"version": 0}, "start at 1"),
        ({"version": 3}, "where 2 is expected"),
        ({"id": "other"}, "differs from the imported event"),
        ({"event": Deposited(-1)}, "differs from the imported event"),
        ({"id": "x" * 37}, "36 bytes"),
        ({"time": START.replace(tzinfo=None)}, "time zone"),
        ({"time": START.replace(year=9000)}, "between 1970 and now"),
    ],
)
def test_a_wrong_history_is_rejected(changes, message):
    with SyncStore("t", EVENTS, log=MemoryLog()) as store:
        store.import_history(HISTORY[:1])
        with pytest.raises((StoreError, ValueError), match=message):
            store.import_history([replace(HISTORY[0], **changes)])
        assert store.load(TOTAL, "a") == (0, 1)


def test_a_sync_store_reads_the_history_in_the_callers_thread():
    with SyncStore("t", EVENTS, log=MemoryLog()) as store, closing(sqlite3.connect("")) as database:
        assert store.import_history(HISTORY[at] for (at,) in database.execute("VALUES (0), (1)")).written == 2


def test_a_topic_that_replaces_times_is_rejected(tmp_path):
    async def case(port):
        async with Store("t", EVENTS, bootstrap_servers=f"127.0.0.1:{port}") as store:
            with pytest.raises(StoreError, match="CreateTime"):
                await store.import_history(HISTORY)

    with InProcessBroker(tmp_path, {"log.message.timestamp.type": "LogAppendTime"}) as broker:
        asyncio.run(case(broker.port))


def test_a_repeated_import_is_another_history():
    with SyncStore("t", EVENTS, log=MemoryLog()) as lost, SyncStore("t", EVENTS, log=MemoryLog()) as restored:
        for store in lost, restored:
            store.import_history(HISTORY[:1])
        (recorded,) = lost.read_all()
        assert recorded.metadata.keys() == {"line", "correlation_id", "causation_id"}
        recorded.position.topic_id = ""
        with pytest.raises(StoreError, match="no longer has the events"):
            list(restored.read_all(after=recorded.position))


def test_a_loss_during_an_import_is_reported():
    def history():
        yield from HISTORY
        log.history += 1

    with (
        SyncStore("t", EVENTS, log=(log := MemoryLog())) as store,
        pytest.raises(StoreError, match="repeat the import"),
    ):
        store.import_history(history())
