"""A table in a stream: equal to a dict under racing writers, and loaded without its history."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from random import Random

import pytest

from moldau.eventstore import MemoryLog, StoreError
from moldau.eventstore.logs.log import EncodedEvent, StreamPage, StreamQuery
from moldau.eventstore.subscriptions.table import StreamTable


class CountingLog(MemoryLog):
    read = 0

    async def read_streams(self, queries: Sequence[StreamQuery]) -> Sequence[StreamPage]:
        pages = await super().read_streams(queries)
        self.read += sum(len(page.events) for page in pages)
        return pages


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_new_reader_gets_the_entries_from_a_bounded_tail(seed: int) -> None:
    async def main() -> None:
        random = Random(seed)
        log = CountingLog()
        writers = [StreamTable[int](log, "t", int) for _ in range(2)]
        model = {f"old-{each}": each for each in range(20)}
        await writers[0].update(model.copy)
        for step in range(800):
            changes = {str(random.randrange(10)): random.choice([None, step]) for _ in range(random.randint(1, 3))}
            await random.choice(writers).update(changes.copy)
            model = {key: value for key, value in {**model, **changes}.items() if value is not None}
            if step % 37 == 0:
                reader = StreamTable[int](log, "t", int)
                log.read = 0
                await reader.refresh()
                assert dict(reader.items()) == model
                assert log.read < 200

    asyncio.run(main())


def test_a_foreign_record_is_reported() -> None:
    async def main() -> None:
        log = MemoryLog()
        await log.append("t", [EncodedEvent("x", b"[]")], 0, "")
        with pytest.raises(StoreError, match="version 1 of 't' was not written by a subscription"):
            await StreamTable[int](log, "t", int).refresh()

    asyncio.run(main())


def test_a_table_that_was_trimmed_continues_at_its_version(caplog):
    class TrimmedLog(MemoryLog):
        async def read_streams(self, queries):
            return await super().read_streams([query._replace(after=max(1, query.after)) for query in queries])

    async def main():
        log = TrimmedLog()
        for key in "ab":
            await StreamTable(log, "table", int).update({key: 1}.copy)
        await (table := StreamTable(log, "table", int)).refresh()
        assert dict(table.items()) == {"b": 1}

    asyncio.run(main())
    assert "was trimmed" in caplog.text
