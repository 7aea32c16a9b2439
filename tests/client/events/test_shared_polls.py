"""Readers of several partitions wait with one Fetch request."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from random import Random

import pytest

from moldau.client.errors import Unreachable
from moldau.client.events import shared_polls
from moldau.client.events.shared_polls import SharedPolls
from moldau.core.protocol.messages.fetch import FetchPartition, PartitionData

HOUR_MS = 3_600_000


class Leader:
    """A broker whose records are single bytes, and whose long polls never time out."""

    def __init__(self, partitions: int) -> None:
        self.logs = [b""] * partitions
        self.requests = 0
        self.busy: set[int] = set()
        self.polls = SharedPolls(self.fetch)

    async def fetch(self, asked: Sequence[FetchPartition], _wait_ms: int, connection: int) -> dict[int, PartitionData]:
        offsets = {part.partition: part.fetch_offset for part in asked}
        assert len(offsets) == len(asked)
        assert connection not in self.busy
        self.requests += 1
        self.busy.add(connection)
        while True:
            await asyncio.sleep(0)
            records = {index: self.logs[index][offset:] for index, offset in offsets.items()}
            if any(records.values()):
                self.busy.remove(connection)
                return {index: PartitionData(index, records=records[index]) for index in records}

    def poll(self, partition: int, offset: int, wait_ms: int = HOUR_MS) -> asyncio.Future[PartitionData]:
        return self.polls.poll(FetchPartition(partition, 0, offset), wait_ms)

    async def follow(self, partition: int, read: bytearray, slowness: int) -> None:
        while True:
            read += (await self.poll(partition, len(read))).records
            await turns(slowness)


async def turns(count: int) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


def test_a_write_costs_one_request_however_many_partitions_it_has(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_polls, "RETURN_WAIT_S", 3600)

    async def case() -> None:
        leader = Leader(12)
        read = [bytearray() for _ in leader.logs]
        readers = [asyncio.create_task(leader.follow(index, read[index], index)) for index in range(12)]
        for count in range(1, 13):
            for index in range(count):
                leader.logs[index] += bytes([count])
            await turns(30)
            assert read == leader.logs
            assert leader.requests == count + 1
        leader.polls.close()
        assert set(map(type, await asyncio.gather(*readers, return_exceptions=True))) == {Unreachable}

    asyncio.run(case())


@pytest.mark.parametrize("seed", range(8))
def test_readers_get_their_records_while_others_are_slow_or_leave(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_polls, "RETURN_WAIT_S", 0)

    async def case() -> None:
        random = Random(seed)
        leader = Leader(6)
        reads = [(random.randrange(6), bytearray()) for _ in range(7)]  # some share a partition
        readers = [asyncio.create_task(leader.follow(*read, random.randrange(20))) for read in reads]
        for number in range(50):
            leader.logs[random.randrange(6)] += bytes([number])
            await turns(random.randrange(6))
            if number % 20 == 19:
                readers.pop().cancel()
                reads.pop()
            assert len(leader.busy) <= 7
        await turns(80)
        assert [read for _, read in reads] == [leader.logs[index] for index, _ in reads]
        requests = leader.requests
        await turns(20)
        assert leader.requests == requests

    asyncio.run(case())


def test_a_busy_partition_does_not_prolong_the_wait_of_a_quiet_one() -> None:
    async def case() -> None:
        leader = Leader(3)
        leader.logs[0] = b"a"
        expired = leader.poll(1, 0, wait_ms=0)
        patient = leader.poll(2, 0)
        await leader.poll(0, 0)
        assert expired.result().records == b""
        assert not patient.done()

    asyncio.run(case())
