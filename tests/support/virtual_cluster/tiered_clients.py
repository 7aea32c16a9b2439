"""Clients that need the remote part of a log: one reads anywhere in it, and one retries a very old batch."""

from __future__ import annotations

import asyncio
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.batch import Record, RecordBatch, build_batch, read_batches
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from moldau.core.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from tests.support.virtual_cluster.clients import RETRY_S, TOPIC, Broken, Client, IdempotentProducer
from tests.support.virtual_cluster.tiered_model import TieredLedger

READ_COMMITTED = 1
LATEST = -1
ABORT_KEY = b"\0\0\0\0"  # of a marker: version and type


class HistoryReader(Client):
    """Reads from random offsets and times with read_committed, also from followers."""

    ledger: TieredLedger

    async def live(self) -> None:
        random = self.random
        ledger = self.ledger
        while not ledger.stopping:
            node = await self.leader(0) if random.random() < 0.8 else self.anybody()
            if node and ledger.end_offset:
                offset = random.randint(max(0, ledger.deletable_offset - 3), ledger.end_offset)
                if random.random() < 0.3:
                    await self._search(node, offset)
                for _ in range(random.choice((1, 2, 6))):
                    offset = await self._fetch(node, offset, random.choice((1, 400, 5000)))
            await asyncio.sleep(RETRY_S)

    async def audit(self) -> None:
        """Read all that must be kept from the leader. It ends only if that succeeds."""
        ledger = self.ledger
        offset = 0
        while (offset := max(offset, ledger.deletable_offset)) < ledger.end_offset:
            before = offset
            offset = await self._fetch(await self._known_leader(), offset, 1 << 20)
            await asyncio.sleep(0 if offset > before else RETRY_S)
        offset = self.random.randint(ledger.deletable_offset, ledger.end_offset)
        while ledger.end_offset and not await self._search(await self._known_leader(), offset):
            await asyncio.sleep(RETRY_S)

    async def _known_leader(self) -> int:
        while not (leader := await self.leader(0)):
            await asyncio.sleep(RETRY_S)
        return leader

    async def _fetch(self, node: int, offset: int, bytes_max: int) -> int:
        """Returns the next offset."""
        part = FetchPartition(0, -1, offset, partition_max_bytes=bytes_max)
        topics = [FetchTopic(topic_id=self.ledger.topic_id, partitions=[part])]
        request = FetchRequest(max_wait_ms=200, min_bytes=1, isolation_level=READ_COMMITTED, topics=topics)
        response = await self.ask(node, request, "fetch")
        if isinstance(response, RequestFailure) or response.error_code:
            return offset
        fetched = response.responses[0].partitions[0]
        ledger = self.ledger
        is_needed = offset >= ledger.deletable_offset and not ledger.is_deleted
        if fetched.error_code == ErrorCode.CORRUPT_MESSAGE and is_needed:
            raise Broken(f"node {node} reports offset {offset} as damaged")
        content = b"" if fetched.error_code else bytes(fetched.records or b"")
        batches = list(read_batches(content, cut_tail=True))
        contents = [bytes(batch.data()) for batch in batches]
        ledger.check_fetched(offset, contents, _visible(batches, fetched.aborted_transactions or []))
        return batches[-1].next_offset if batches else offset

    async def _search(self, node: int, offset: int) -> bool:
        """Look up the time of the record at `offset`. Returns whether the node responded without an error."""
        timestamp = self.ledger.records[min(offset, self.ledger.end_offset - 1)][0]
        end = await self._list_offset(node, LATEST)
        found = await self._list_offset(node, timestamp)
        if end is None or found is None:
            return False
        # The request names no topic id, and a new leader may not know the high watermark yet.
        if not self.ledger.is_deleted and found.leader_epoch <= end.leader_epoch:
            self.ledger.check_lookup(timestamp, found.offset, end.offset)
        return True

    async def _list_offset(self, node: int, timestamp: int) -> Any:
        topics = [ListOffsetsTopic(TOPIC, [ListOffsetsPartition(0, self._epoch, timestamp)])]
        response = await self.ask(node, ListOffsetsRequest(-1, READ_COMMITTED, topics, 1000), "fetch")
        found = None if isinstance(response, RequestFailure) else response.topics[0].partitions[0]
        return None if found is None or found.error_code else found


def _visible(batches: list[RecordBatch], aborted: list[Any]) -> list[bytes]:
    """The values that a read_committed consumer returns, by the algorithm of Kafka's clients."""
    waiting = sorted(aborted, key=lambda transaction: -transaction.first_offset)
    aborting: set[int] = set()
    values: list[bytes] = []
    for batch in batches:
        while waiting and waiting[-1].first_offset < batch.next_offset:
            aborting.add(waiting.pop().producer_id)
        if batch.is_control:
            if next(iter(batch.records())).key == ABORT_KEY:
                aborting.discard(batch.producer_id)
        elif not (batch.is_transactional and batch.producer_id in aborting):
            values += [record.value or b"" for record in batch.records()]
    return values


class Retrier(IdempotentProducer):
    """Writes one batch, and repeats it until it may be deleted. Then it does the same as a new producer."""

    ledger: TieredLedger
    _batch = b""
    _offset = -1

    async def live(self, partition: int = 0) -> None:
        while not self.ledger.stopping:
            await self.retry()
            await asyncio.sleep(0.3)

    async def audit(self) -> None:
        while not await self.retry():
            await asyncio.sleep(RETRY_S)

    async def retry(self) -> bool:
        """Returns whether the batch was acknowledged."""
        ledger = self.ledger
        if not self._batch or 0 <= self._offset < ledger.deletable_offset:
            producer = await self._introduce()
            record = Record(0, self.clock.wall_ms(), None, b"retried/%d" % producer.id)
            self._batch = build_batch([record], producer=producer)
            self._offset = -1
        leader = await self.leader(0)
        response = await self._send(leader, 0, self._batch) if leader else RequestFailure.REFUSED
        if isinstance(response, RequestFailure) or response.error_code:
            return False
        if ledger.deletable_offset <= self._offset != response.base_offset:
            raise Broken(f"node {leader} does not recognise the retry of the batch at offset {self._offset}")
        self._offset = response.base_offset
        return True
