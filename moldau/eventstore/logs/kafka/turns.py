"""Lets processes take turns at writing, using the single partition of `TOPIC-turns` as a queue.

A transaction joins the queue by writing a ticket: a record whose key is its transactional id. The last stable offset
points to the first ticket whose transaction is still open, so it shows whose turn it is. A waiting process aborts a
transaction that holds its turn for too long.

No write depends on the queue for safety, and the topic may be deleted at any time.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import time
from contextlib import closing, suppress

from moldau.client.config import Connection
from moldau.client.errors import suppress_codes
from moldau.client.events.async_topic import AsyncTopic
from moldau.client.events.transactional import TransactionalProducer
from moldau.core.base.errors import ErrorCode, KafkaError, MoldauError
from moldau.core.protocol.batch import Record, build_batch, read_batches
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from moldau.eventstore.logs.kafka.intent_writer import Interrupted

SUFFIX = "-turns"
CONFIGS = {"cleanup.policy": "delete", "retention.ms": "3600000", "segment.ms": "3600000"}
POLL_MS = 250

_TIMEOUT_SETTING = "transaction.timeout.ms"
_DEFAULT_TIMEOUT_MS = 10_000
_PATIENCE = 0.3  # A writer that blocks others is aborted after this fraction of the transaction timeout.
# Processes often die together. So after one writer was aborted, the wait for each further writer is shortened by this
# factor.
_NEXT_PATIENCE = 0.2

logger = logging.getLogger("moldau.eventstore")


def transaction_timeout_ms(connection: Connection) -> int:
    text = str(connection.settings.get(_TIMEOUT_SETTING, _DEFAULT_TIMEOUT_MS))
    if not text.isdecimal() or int(text) < 1000:
        raise ValueError(f"{_TIMEOUT_SETTING} must be a number of at least 1000, not {text!r}")
    return int(text)


class TurnQueue(AsyncTopic):
    """The queue in which writing processes wait for their turn.

    A process may hold its turn for `patience_s` before the others abort its transaction.
    """

    def __init__(self, connection: Connection, event_topic: str) -> None:
        """Create the client of the topic in which an event store's processes queue for their turn to write."""
        super().__init__(connection, event_topic + SUFFIX)
        self.timeout_ms = transaction_timeout_ms(connection)
        self.patience_s = _PATIENCE * self.timeout_ms / 1000
        self.id_prefix = f"{event_topic}-writer-"
        self.transactional_id = self.id_prefix + secrets.token_hex(8)
        self._last_turn = -2

    def ticket(self) -> bytes:
        """Return the batch that a transaction writes to join the queue."""
        return bytes(build_batch([Record(0, time.time_ns() // 1_000_000, self.transactional_id.encode(), b"")]))

    async def wait_for(self, ticket: int) -> None:
        """Wait until all transactions ahead of the offset `ticket` in the queue have ended.

        Raise Interrupted on a timeout.
        """
        clock = asyncio.get_running_loop().time
        started = since = clock()
        head = -1
        patience_s = self.patience_s
        # Skip the wait if this writer also had the previous turn. Exactly one offset then lies between its two queue
        # entries: the marker that ended its previous transaction.
        is_first = ticket in (0, self._last_turn + 2)
        while not is_first and not await self._is_stable(ticket - 1):
            if clock() - started > self.timeout_ms / 1000:
                raise Interrupted(f"other writers blocked the write queue {self.name} for {clock() - started:.0f} s")
            if head != (stable := await self.end(0)):
                head = stable
                since = clock()
            elif head < ticket and clock() - since >= patience_s:
                await self.evict(head)
                since = clock()
                patience_s = self.patience_s * _NEXT_PATIENCE
        self._last_turn = ticket

    async def _is_stable(self, offset: int) -> bool:
        """Poll once, and return whether all transactions up to `offset` have ended."""
        with suppress_codes(KafkaError, ErrorCode.OFFSET_OUT_OF_RANGE):
            return (await self.fetch(0, offset, POLL_MS)).next_offset > offset
        return True  # retention has deleted the earlier tickets

    async def evict(self, ticket: int | None = None) -> None:
        """Abort the transaction at the queue offset `ticket` by fencing its producer.

        By default, abort the first transaction in the queue.

        Errors are ignored: a reader may lack the permission, and the coordinator aborts the transaction later anyway.
        """
        with suppress(MoldauError):
            if not self.leaders:
                await self.open()
            owner = await self._owner(await self.end(0) if ticket is None else ticket)
            if owner.startswith(self.id_prefix) and owner != self.transactional_id:
                with closing(TransactionalProducer(self._connection, self, owner, self.timeout_ms)) as producer:
                    await producer.init()
                logger.warning("Aborted the transaction of %s, a stopped or slow writer that blocked the store", owner)

    async def _owner(self, ticket: int) -> str:
        """Return the transactional id in the record at the offset `ticket`, or an empty string."""
        leader = await self._leader(0)
        partition = FetchPartition(0, leader.epoch, ticket, partition_max_bytes=1024)
        request = FetchRequest(max_wait_ms=0, topics=[FetchTopic(self.name, self.id, [partition])])  # read_uncommitted
        response = await self._ask_leader((0,), leader.address, request, FetchResponse)
        records = response.responses[0].partitions[0].records if response.responses else None
        batch = next(read_batches(records or b"", cut_tail=True), None)
        if batch is None or batch.is_control:
            return ""
        return (next(batch.records()).key or b"").decode(errors="replace")
