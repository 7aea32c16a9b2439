"""An event log on a topic: creates it, fetches from it, and chooses how streams are read and written."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TypeVar

from moldau.client.admin.replication_factor import BROKER_DEFAULT, FACTOR_REJECTED, factors_to_try
from moldau.client.config import Connection
from moldau.client.diagnostics.permission_check import RequiredAcl, explanation, missing_permissions
from moldau.client.errors import NotFound
from moldau.client.events.async_topic import AsyncTopic
from moldau.client.events.event_batches import read_events
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.event_records import partition_of_stream
from moldau.core.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from moldau.eventstore.errors import StoreError
from moldau.eventstore.logs.broker_streams import BrokerStreams
from moldau.eventstore.logs.checked_writer import CheckedWriter
from moldau.eventstore.logs.log import EncodedEvent, EventPage, StoredEvent, StreamPage, StreamQuery, StreamWrite
from moldau.eventstore.logs.outages import with_retries

CONDITION = "moldau.append.condition"
CONDITIONS = {CONDITION: "key-version", "retention.ms": "-1", "retention.bytes": "-1"}
TOPIC = 2  # ConfigResource type

logger = logging.getLogger("moldau.eventstore")

T = TypeVar("T")


class TopicLog:
    """`partitions` applies when the topic is created. With 0 the topic must already exist."""

    def __init__(
        self,
        connection: Connection,
        topic: str,
        partitions: int = 1,
        *,
        replication_factor: int | None = None,
        retention_ms: int = -1,
        index: str = "",
    ) -> None:
        self.partitions = partitions
        self.identity = ""
        self.connection = connection
        self._replication_factor = replication_factor
        self._configs = {**CONDITIONS, "retention.ms": str(retention_ms)}
        self._index_path = index
        self._topic = AsyncTopic(connection, topic)
        self._writer = CheckedWriter(self, self._topic, connection)
        self._streams = BrokerStreams(self, self._topic, connection, index)

    async def open(self) -> None:
        topic = self._topic
        operations = "describe-configs,create" if self.partitions else "describe-configs"
        rights = [
            RequiredAcl(operations, "topic", topic.name, optional="read,write")
        ]  # a program may only read or append
        if missing := await asyncio.to_thread(missing_permissions, self.connection, rights):
            raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, explanation(self.connection, missing))
        try:
            await topic.open()
        except NotFound:
            if not self.partitions:
                raise
            await self.create()
            await self._with_retries(topic.open)
        await self._with_retries(self._check_condition)
        self.partitions = len(topic.leaders)
        self.identity = topic.id.hex()

    async def create(self) -> None:
        """Create the topic unless it exists. Raises StoreError if the brokers do not check versions."""
        name = self._topic.name
        dry_run = await self._request_topic(BROKER_DEFAULT, validate_only=True)
        wanted = self._replication_factor
        for factor in factors_to_try(dry_run.replication_factor) if wanted is None else [wanted]:
            made = await self._request_topic(factor, validate_only=False)
            if made.error_code not in FACTOR_REJECTED:
                break
        if made.error_code == ErrorCode.INVALID_CONFIG and CONDITION in (made.error_message or ""):
            raise StoreError(_needs_moldau(name))
        if made.error_code not in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS):
            code = ErrorCode(made.error_code)
            raise KafkaError(code, made.error_message or f"topic {name}: {code.name}")

    async def _request_topic(self, replication_factor: int, *, validate_only: bool) -> CreatableTopicResult:
        wanted = CreatableTopic(self._topic.name, self.partitions, replication_factor)
        wanted.configs = [CreatableTopicConfig(key, value) for key, value in self._configs.items()]
        request = CreateTopicsRequest([wanted], 30_000, validate_only)
        return (await self._topic.ask_controller(request, CreateTopicsResponse)).topics[0]

    async def _check_condition(self) -> None:
        name = self._topic.name
        asked = DescribeConfigsResource(TOPIC, name, list(CONDITIONS))
        answer = await self._topic.ask_any(DescribeConfigsRequest([asked]), DescribeConfigsResponse)
        (result,) = answer.results
        if result.error_code:
            code = ErrorCode(result.error_code)
            denied = code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
            reason = "describe-configs permission is required" if denied else result.error_message
            raise KafkaError(code, f"topic {name}: {reason}")
        values = {config.name: config.value for config in result.configs}
        if CONDITION not in values:
            raise StoreError(_needs_moldau(name))
        if values[CONDITION] != CONDITIONS[CONDITION]:
            raise StoreError(
                f"The topic {name} was not created as an event store and cannot be converted. Choose another name and "
                f"the store creates the topic, or create it with {CONDITION}=key-version and retention.ms=-1"
            )
        limits = [f"{key}={values[key]}" for key in ("retention.ms", "retention.bytes") if _is_limited(values.get(key))]
        if limits and self._configs == CONDITIONS:
            logger.warning(
                "The event topic %s has %s: old events will be deleted, and their streams can then no longer be "
                "loaded. Set retention.ms=-1 and retention.bytes=-1 on the topic",
                name,
                " and ".join(limits),
            )

    def fork(self) -> TopicLog:
        log = TopicLog(self.connection, self._topic.name, self.partitions)
        log.identity = self.identity
        log._topic.id, log._topic.leaders = self._topic.id, list(self._topic.leaders)
        log._topic.brokers = self._topic.brokers
        return log

    def sibling(self, suffix: str, *, retention_ms: int = -1, create: bool = True) -> TopicLog:
        return TopicLog(
            self.connection,
            f"{self._topic.name}-{suffix}",
            self.partitions if create else 0,
            replication_factor=self._replication_factor,
            retention_ms=retention_ms,
            index=self._index_path and f"{self._index_path}-{suffix}",
        )

    def partition_of(self, stream: str) -> int:
        return partition_of_stream(stream.encode(), self.partitions)

    async def append(self, stream: str, events: Sequence[EncodedEvent], expected: int, id: str, trace: str = "") -> int:
        return await self._writer.append(stream, events, expected, id, trace)

    async def commit(
        self, writes: Sequence[StreamWrite], checks: Mapping[str, int], id: str, trace: str = ""
    ) -> Mapping[int, int]:
        return await self._writer.commit(writes, checks, id, trace)

    async def read_streams(self, queries: Sequence[StreamQuery]) -> Sequence[StreamPage]:
        return await self._streams.read_streams(queries)

    async def fetch(self, partition: int, offset: int, wait_s: float = 0) -> EventPage:
        async def fetch() -> EventPage:
            first = offset
            try:
                found = await self._topic.fetch(partition, first, int(wait_s * 1000))
            except KafkaError as error:
                if error.code is not ErrorCode.OFFSET_OUT_OF_RANGE:
                    raise
                first = await self._start_after_deletion(partition, offset)
                found = await self._topic.fetch(partition, first)
            events, traces = [], dict[str, None]()
            for batch in found.batches:
                for at, time_ms, stream, version, type, id, data, trace, metadata in read_events(batch):
                    if at >= first:
                        events.append(StoredEvent(stream, version, partition, at, time_ms, type, id, data, metadata))
                        if trace:
                            traces[trace] = None
            return EventPage(events, found.next_offset, found.end_offset, found.start_offset, traces)

        return await self._with_retries(fetch)

    async def _start_after_deletion(self, partition: int, offset: int) -> int:
        """The log start offset after an out-of-range fetch. Raises StoreError if the log ends before `offset`."""
        start = await self._topic.start(partition)
        if offset < start:
            return start
        raise StoreError(
            f"{self._topic.name}-{partition} ends before offset {offset}, which was read earlier. If the brokers were "
            "restored from an older backup, delete the store's index and rebuild its views"
        )

    async def end(self, partition: int) -> int:
        return await self._with_retries(lambda: self._topic.end(partition))

    async def _with_retries(self, call: Callable[[], Awaitable[T]]) -> T:
        return await with_retries(call, self.connection.timeout_s)

    async def close(self) -> None:
        try:
            await self._writer.close()
        finally:
            self._streams.close()
            self._topic.close()


def _is_limited(retention: str | None) -> bool:
    return retention is not None and not retention.startswith("-")


def _needs_moldau(topic: str) -> str:
    return (
        f"The topic {topic} cannot hold an event store: these brokers do not check versions ({CONDITION}). "
        "It needs Moldau brokers; Apache Kafka is not supported yet"
    )
