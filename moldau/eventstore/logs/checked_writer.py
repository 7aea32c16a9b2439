"""On Moldau, a commit is one record batch in one partition, and a Kafka transaction across partitions.

- A transaction's id decides the partition of its receipt. With several partitions, a transaction with an id therefore
  usually needs several synced writes in a row. One partition is the fastest.
- The events for each partition must fit into `max.message.bytes`.
- Commits across partitions need the ACL `write on transactional-id prefixed TOPIC`.
- The coordinator aborts such a commit after `transaction.timeout.ms` in the store's `settings` (default 4000). A killed
  or frozen client therefore delays others by less than 5 seconds. The function's own time does not count.
- A reader of all events may see a transaction's events in one partition before those in another.

Implementation:
Writes to a topic with conditional append: the broker checks stream versions.

A write to one partition is one Produce request with one batch, retried until its outcome is known. Retries are safe
because the broker recognizes a stream's latest append by its `moldau.id`.

A commit to several partitions is a Kafka transaction: append, then check the streams that were only read, then commit.
Its appends hold their streams, and no stream that it read has changed or is held when it is checked, so there is a
moment at which all of it was true. It never waits for a stream while it holds one, so there are no deadlocks.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

from moldau.client.config import Connection
from moldau.client.diagnostics.permission_check import CODES, TOPIC, TRANSACTIONAL_ID, RequiredAcl, explanation
from moldau.client.errors import NotFound, Unreachable
from moldau.client.events.async_topic import AsyncTopic
from moldau.client.events.event_batches import encode_append
from moldau.client.events.producer_pool import PRODUCERS_MAX, ProducerPool
from moldau.client.events.transactional import Admit, ProducerFenced, TransactionalProducer
from moldau.core.base.errors import KafkaError, MoldauError
from moldau.core.base.log_limiter import LogLimiter
from moldau.core.protocol.event_records import DELETED_VERSION, receipt_name
from moldau.eventstore.errors import Conflict, StoreError
from moldau.eventstore.logs.broker_checks import BrokerChecks, BrokerTooOld
from moldau.eventstore.logs.checked_batches import (
    CheckedBatch,
    CommitPlan,
    check_only_batch,
    plan_commit,
)
from moldau.eventstore.logs.log import EncodedEvent, EventLog, StoredEvent, StreamQuery, StreamWrite
from moldau.eventstore.logs.loss_watch import LossWatch
from moldau.eventstore.logs.outages import HistoryChanged, PendingConflict, with_retries

logger = logging.getLogger("moldau.eventstore")

T = TypeVar("T")


class _CommitInDoubt(MoldauError):
    """EndTxn failed. `ends` is the result if it took effect."""

    def __init__(self, ends: Mapping[int, int]) -> None:
        self.ends = ends


@dataclass(eq=False, repr=False)
class CheckedWriter:
    """`append` and `commit` are those of `EventLog`. `admit` is passed to the transactional producers."""

    log: EventLog
    topic: AsyncTopic
    connection: Connection
    watch: LossWatch
    admit: Admit | None = None
    producers_max: int = PRODUCERS_MAX

    def __post_init__(self) -> None:
        self._broker = BrokerChecks(self.topic)
        self._producers: ProducerPool | None = None
        self._warnings = LogLimiter(logger)

    async def append(self, stream: str, events: Sequence[EncodedEvent], expected: int, id: str, trace: str = "") -> int:
        partition, begun, failure = self.log.partition_of(stream), time.monotonic(), None
        data = encode_append(stream, expected, events, id, time.time_ns() // 1_000_000, trace)
        losses = self.watch.losses
        if self._broker.checks_versions and self.watch.is_verified(partition):
            try:  # the usual case, without the cost of the retry wrappers
                offset = await self.topic.append(partition, data)
                self.watch.wrote(partition, offset, data)
                return offset
            except (Unreachable, NotFound, KafkaError) as error:
                failure = error
        batch = CheckedBatch(partition, [StreamWrite(stream, expected, events)], {}, data)
        return await self._retry_append(batch, losses if expected else None, failure, time.monotonic() - begun)

    async def _retry_append(
        self, batch: CheckedBatch, losses: int | None, failure: MoldauError | None, spent_s: float
    ) -> int:
        async def attempt() -> int:
            nonlocal failure
            first, failure = failure, None
            if first is not None:
                raise (batch.conflict(first) if isinstance(first, KafkaError) else None) or first
            await self._broker.require_versions(batch.partition)
            await self._require_history([batch], losses)
            return await self._send(batch, self.topic.append)

        return await self._with_retries(attempt, spent_s)

    async def _require_history(self, batches: Sequence[CheckedBatch], losses: int | None) -> None:
        """`losses` is their number when the write was decided; None if it depends on no event."""
        await self.watch.verify([batch.partition for batch in batches])
        if losses not in (None, self.watch.losses):
            raise HistoryChanged(*batches[0].writes[-1][:2])

    async def commit(
        self, writes: Sequence[StreamWrite], checks: Mapping[str, int], id: str, trace: str = ""
    ) -> Mapping[int, int]:
        plan = plan_commit(writes, checks, id, trace, self.log.partition_of if self.log.partitions > 1 else None)
        try:
            if len(plan.writes) == 1 and not plan.checks:
                return await self._commit_batch(plan)
            return await self._commit_transaction(plan)
        except BrokerTooOld:
            partition = plan.writes[0].partition
            if len(writes) > 1 or plan.receipt == receipt_name(partition, id):
                raise
        # The receipt of a command without events. Such brokers never stored one.
        self._warnings.warn("Until the brokers are upgraded, the ids of commands without events are not remembered")
        return {partition: await self.log.end(partition)}

    async def _commit_batch(self, plan: CommitPlan) -> Mapping[int, int]:
        (batch,), sent, losses = plan.writes, 0, self.watch.losses

        async def attempt() -> int | Conflict:
            nonlocal sent
            try:
                await self._broker.require_expect(batch.partition)
            except BrokerTooOld as error:
                if sent:
                    raise Unreachable(f"the outcome of a transaction is unknown. {error}") from None
                raise
            await self._require_history(plan.writes, losses)
            sent += 1
            try:
                return await self._send(batch, self.topic.append)
            except Conflict as conflict:
                # An earlier copy that is still on its way could be accepted once the stream is released.
                if sent > 1 and isinstance(conflict, PendingConflict):
                    raise Unreachable(f"the outcome of a transaction is unknown: {conflict.stream!r} is held") from None
                return conflict

        outcome = await self._with_retries(attempt)
        if isinstance(outcome, int):
            return {batch.partition: outcome + batch.records}
        if sent > 1 or outcome.stream == plan.receipt:
            receipt = await self._settled_receipt(plan.receipt)
            if receipt is not None and receipt.id == plan.nonce:
                return {batch.partition: receipt.offset + batch.records}
        raise outcome

    async def _commit_transaction(self, plan: CommitPlan) -> Mapping[int, int]:
        if self._producers is None:
            self._producers = ProducerPool(self.connection, self.topic, admit=self.admit, size=self.producers_max)
        producers, loop = self._producers, asyncio.get_running_loop()
        deadline, losses = loop.time() + self.connection.timeout_s, self.watch.losses

        async def attempt() -> Mapping[int, int] | Conflict | _CommitInDoubt:
            for batch in (*plan.writes, *plan.checks):
                await self._broker.require_expect(batch.partition)
            try:
                return await producers.run(partial(self._transact, plan, losses))
            except (Conflict, _CommitInDoubt) as outcome:
                return outcome
            except ProducerFenced as error:
                raise Unreachable(f"a transaction timed out or was fenced ({error})") from None

        while isinstance(outcome := await self._with_retries(attempt), _CommitInDoubt):
            receipt = await self._settled_receipt(plan.receipt)
            if receipt is not None:
                if receipt.id == plan.nonce:
                    return outcome.ends
                raise Conflict(plan.receipt, 0, 1)
            if loop.time() >= deadline:
                raise Unreachable(f"a transaction was aborted: {outcome.__cause__}")
        if not isinstance(outcome, Conflict):
            return outcome
        if outcome.stream == plan.receipt:
            await self._settled_receipt(plan.receipt)
        raise outcome

    async def _transact(self, plan: CommitPlan, losses: int, producer: TransactionalProducer) -> Mapping[int, int]:
        await self._require_history([*plan.writes, *plan.checks], losses)
        ends = {batch.partition: await self._send(batch, producer.append) + batch.records for batch in plan.writes}
        checks = (self._send(batch, producer.append) for batch in plan.checks)
        for outcome in await asyncio.gather(*checks, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
        try:
            await producer.commit()
        except MoldauError as error:
            raise _CommitInDoubt(ends) from error
        return ends

    async def _settled_receipt(self, name: str) -> StoredEvent | None:
        """The receipt once it is readable, or None once no write of it is open or unreplicated. Raises Unreachable."""
        absent = check_only_batch(self.log.partition_of(name), {name: 0})

        async def attempt() -> StoredEvent | None:
            try:
                (page,) = await self.log.read_streams([StreamQuery(name, limit=1)])
                if page.version:
                    return page.events[0] if page.events else None
                await self._broker.require_expect(absent.partition)
                await self._send(absent, self.topic.append)
            except StoreError as error:
                raise Unreachable("the outcome of a transaction is not known yet: retry with the same id") from error
            return None

        return await self._with_retries(attempt)

    async def _send(self, batch: CheckedBatch, append: Callable[[int, bytes], Awaitable[int]]) -> int:
        try:
            offset = await append(batch.partition, batch.data)
        except KafkaError as error:
            conflict = batch.conflict(error)
            if conflict is None:
                raise
            if conflict.expected == DELETED_VERSION - 1 and conflict.actual != DELETED_VERSION:
                raise BrokerTooOld(
                    f"The leader of {self.topic.name}-{batch.partition} runs an earlier release of Moldau, which "
                    "cannot delete streams. Upgrade the brokers"
                ) from None
            raise conflict from None
        self.watch.wrote(batch.partition, offset, batch.data)
        return offset

    async def _with_retries(self, call: Callable[[], Awaitable[T]], spent_s: float = 0) -> T:
        try:
            return await with_retries(call, self.connection.timeout_s - spent_s)
        except KafkaError as error:
            name = self.topic.name
            for right in RequiredAcl("write", TOPIC, name), RequiredAcl("write", TRANSACTIONAL_ID, name, prefix=name):
                if error.code is CODES[right.kind]:
                    raise KafkaError(error.code, explanation(self.connection, [right])) from None
            raise

    async def close(self) -> None:
        """The other connections belong to the topic."""
        producers, self._producers = self._producers, None
        if producers is not None:
            await producers.close()
