"""Reading single streams from brokers: against a model, and with transactions, quotas, restarts and new leaders."""

from __future__ import annotations

import asyncio
import dataclasses
import uuid
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest

from moldau.client.config import Connection
from moldau.client.errors import Unreachable
from moldau.client.events.async_topic import AsyncTopic, FetchedStreams
from moldau.client.events.event_batches import encode_events
from moldau.client.events.transactional import TransactionalProducer
from moldau.core.protocol.batch import RecordBatch
from moldau.core.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlterEntityData,
    AlterEntryData,
    OpData,
)
from moldau.core.protocol.messages.fetch import FetchResponse, StreamResult
from moldau.eventstore import StoreError
from moldau.eventstore.logs import broker_streams
from moldau.eventstore.logs.broker_streams import BrokerStreams
from moldau.eventstore.logs.log import EncodedEvent, IdMatch, StreamQuery
from moldau.eventstore.logs.loss_watch import LossWatch
from moldau.eventstore.logs.outages import with_retries
from moldau.eventstore.logs.topic_log import TopicLog
from tests.support.apps.event_store_connections import connection_to
from tests.support.brokers.earlier_releases import source_of
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.threaded_broker import ThreadedBroker, ThreadedCluster
from tests.support.wire.topic_admin import delete_records

EVENT = EncodedEvent("t", b"{}")


class CountingTopic(AsyncTopic):
    requests = waiting = throttled = 0

    async def _ask_leader(self, *arguments: Any, **more: Any) -> Any:
        request = arguments[2]
        self.requests += 1
        self.waiting += getattr(request, "max_wait_ms", 0) > 0
        response = await super()._ask_leader(*arguments, **more)
        self.throttled += isinstance(response, FetchResponse) and not response.responses
        return response


@dataclasses.dataclass
class Client:
    log: TopicLog
    topic: CountingTopic
    streams: BrokerStreams

    async def versions(self, stream: str) -> list[int]:
        (page,) = await self.streams.read_streams([StreamQuery(stream)])
        return [event.version for event in page.events]


@asynccontextmanager
async def client(connection: Connection, name: str = "", read_timeout_s: float = 60) -> AsyncIterator[Client]:
    name = name or uuid.uuid4().hex
    connection = dataclasses.replace(connection, timeout_s=60)
    log = TopicLog(connection, name)
    topic = CountingTopic(connection, name)
    streams = BrokerStreams(log, topic, dataclasses.replace(connection, timeout_s=read_timeout_s), LossWatch(topic), "")
    try:
        await log.open()
        await with_retries(topic.open, connection.timeout_s)
        yield Client(log, topic, streams)
    finally:
        streams.close()
        topic.close()
        await log.close()


@pytest.mark.slow
def test_queries_match_a_model_before_and_after_a_restart(tmp_path: Path) -> None:
    """With shared batches, many segments, small responses and deleted records."""
    random = Random(27)
    names = ["a", "b", "c", "ü"]
    offsets: dict[str, list[int]] = {name: [] for name in [*names, "none"]}
    ids: dict[tuple[str, str], IdMatch] = {}

    async def fill(it: Client) -> None:
        batches = []
        offset = 0
        for number in range(150):
            writes = []
            for name in random.sample(names, random.randint(1, 3)):
                count = random.randint(1, 3)
                writes.append((name, len(offsets[name]), [("t", b"x" * random.choice([2, 300, 6000]), b"")] * count))
                offsets[name] += range(offset, offset := offset + count)
                ids[name, f"id-{number}"] = IdMatch(len(offsets[name]), offset - 1)
            batches.append(encode_events(writes, f"id-{number}", 1000))
        await it.topic.append(0, batches[0])
        await asyncio.gather(*(it.topic.append(0, batch) for batch in batches[1:]))

    async def check(it: Client, start: int) -> None:
        async def caller() -> None:
            queries = [
                StreamQuery(
                    stream=random.choice(list(offsets)),
                    after=random.choice([0, random.randrange(170)]),
                    upto=random.choice([None, random.randrange(170)]),
                    limit=random.choice([0, 1, 5, 2000]),
                    backwards=random.random() < 0.5,
                    id=random.choice(["", f"id-{random.randrange(150)}"]),
                )
                for _ in range(random.randint(1, 3))
            ]
            for query, page in zip(queries, await it.streams.read_streams(queries), strict=True):
                known = list(enumerate(offsets[query.stream], 1))
                wanted = [each for each in known[query.after : query.upto] if each[1] >= start]
                wanted = (wanted[::-1] if query.backwards else wanted)[: query.limit]
                got = [(event.version, event.offset) for event in page.events]
                assert (got, bool(got)) == (wanted[: len(got)], bool(wanted)), query
                found = ids.get((query.stream, query.id))
                assert page.found == (found if found is not None and found.offset >= start else None)
                assert (page.version, page.start_offset) == (len(known), start)

        await asyncio.gather(*(caller() for _ in range(40)))

    async def case(port: int, *, first: bool) -> None:
        async with client(connection_to(port), "model") as it:
            if first:
                await fill(it)
            await check(it, 0)
            if not first:
                await asyncio.to_thread(delete_records, connection_to(port), {("model", 0): 101})
                await check(it, 101)

    settings = {"moldau.fetch.streams.max.bytes": "200000", "log.segment.bytes": "1048576"}
    for first in (True, False):
        with InProcessBroker(tmp_path, settings) as broker:
            asyncio.run(case(broker.port, first=first))


def test_callers_share_a_request_that_starts_after_them(store_broker: InProcessBroker) -> None:
    async def case() -> None:
        async with client(connection_to(store_broker.port)) as it:
            await it.log.append("a", [EVENT], 0, "")
            calls = [asyncio.create_task(it.versions("a")) for _ in range(50)]
            while not it.topic.requests:
                await asyncio.sleep(0)
            calls.pop(0).cancel()
            calls += [asyncio.create_task(it.versions("a")) for _ in range(50)]
            assert await asyncio.gather(*calls) == [[1]] * 99
            assert it.topic.requests == 2
            late = asyncio.create_task(it.versions("a"))
            await asyncio.sleep(0)
            it.streams.close()
            with pytest.raises(Unreachable, match="closed during a read"):
                await late

    asyncio.run(case())


@pytest.mark.parametrize("commit", [True, False])
def test_a_transaction_delays_only_reads_of_its_streams(
    store_broker: InProcessBroker, monkeypatch: pytest.MonkeyPatch, commit: bool
) -> None:
    monkeypatch.setattr(broker_streams, "WAIT_S", 3600)  # only the marker can end the wait
    monkeypatch.setattr(broker_streams, "WAITING_MAX", 2)
    connection = connection_to(store_broker.port)

    async def case() -> None:
        async with client(connection, read_timeout_s=3600) as it, client(connection, it.topic.name, 0.05) as impatient:
            await it.log.append("held", [EVENT], 0, "")
            producer = TransactionalProducer(connection, it.topic, it.topic.name, 60_000)
            await producer.append(0, encode_events([("held", 1, [EVENT, EVENT])], "", 1000))
            blocked = [asyncio.create_task(it.versions("held")) for _ in range(3)]
            await it.log.append("free", [EVENT], 0, "")
            assert await it.versions("free") == [1]
            with pytest.raises(StoreError, match=r"transaction has written to stream 'held' .* `moldau txn list`"):
                await impatient.versions("held")
            assert await it.versions("free") == [1]
            assert (it.topic.waiting, [task.done() for task in blocked]) == (2, [False] * 3)
            await (producer.commit() if commit else producer.abort())
            assert await asyncio.wait_for(asyncio.gather(*blocked), 60) == [[1, 2, 3] if commit else [1]] * 3
            if not commit:
                await it.log.append("held", [EncodedEvent("other", b"{}")], 1, "")
                (page,) = await it.streams.read_streams([StreamQuery("held")])
                assert [event.type for event in page.events] == ["t", "other"]
            producer.close()

    asyncio.run(case())


@pytest.mark.slow
def test_a_throttled_read_is_repeated(store_broker: InProcessBroker) -> None:
    entry = AlterEntryData([AlterEntityData("client-id", "throttled")], [OpData("consumer_byte_rate", 10_000)])
    with store_broker.connect() as wire:
        assert not wire.call(AlterClientQuotasRequest([entry]), AlterClientQuotasResponse, 1).entries[0].error_code
    connection = Connection.build(f"127.0.0.1:{store_broker.port}", "", overrides={"client.id": "throttled"})

    async def case() -> None:
        async with client(connection) as it:
            await it.log.append("a", [EncodedEvent("t", b"x" * 2000)], 0, "")
            for _ in range(1000):
                assert await it.versions("a") == [1]
                if it.topic.throttled:
                    break
            assert it.topic.throttled
            assert it.streams._local is None

    asyncio.run(case())


@pytest.mark.external
@pytest.mark.old_defaults
def test_an_earlier_release_is_read_through_a_local_copy_until_it_is_upgraded(tmp_path: Path) -> None:
    broker = MoldauBroker(tmp_path / "broker")
    broker.source, upgraded = source_of("e7dcdba1", tmp_path), ThreadedBroker.like(broker)

    async def case() -> None:
        async with client(connection_to(broker.port)) as it:
            await it.log.append("a", [EVENT, EVENT], 0, "one")
            assert [await it.versions("a") for _ in range(3)] == [[1, 2]] * 3
            assert it.topic.requests == 1
            await asyncio.to_thread(broker.stop)
            await asyncio.to_thread(stack.enter_context, upgraded)
            await it.topic.open()
            it.streams.close()
            (page,) = await it.streams.read_streams([StreamQuery("a", id="one")])
            assert (len(page.events), page.found, it.streams._local) == (2, IdMatch(2, 1), None)

    with broker, ExitStack() as stack:
        asyncio.run(case())


@pytest.mark.slow
def test_reads_have_everything_acknowledged_when_the_leader_freezes(tmp_path: Path) -> None:
    async def case(cluster: ThreadedCluster) -> None:
        connection = Connection.build(cluster.bootstrap, "")
        async with client(connection, "t") as writer, client(connection, "t") as reader:
            for version in range(5):
                await writer.log.append("a", [EVENT], version, f"id-{version}")
            assert await reader.versions("a") == [1, 2, 3, 4, 5]
            await writer.log.append("a", [EVENT], 5, "id-5")  # the followers do not know yet that it is committed
            with cluster.leader("t").frozen():
                assert await reader.versions("a") == [1, 2, 3, 4, 5, 6]
                await writer.log.append("a", [EVENT], 6, "id-6")
            for each in (writer, reader):
                assert await each.versions("a") == [1, 2, 3, 4, 5, 6, 7]

    with ThreadedCluster(tmp_path) as cluster:
        asyncio.run(case(cluster))


def test_another_streams_batch_does_not_bring_back_events_from_before_a_restart() -> None:
    old, new = [("t", b"old", b"")], [("t", b"new", b"")]
    first = encode_events([("a", 0, old), ("b", 0, old)], "", 0)
    second = encode_events([("a", 0, new)], "", 0)
    batches = [RecordBatch(first), RecordBatch((2).to_bytes(8, "big") + second[8:])]
    fetched = FetchedStreams([StreamResult(0, 1)] * 2, batches, 3, 0)
    queries = [StreamQuery("a"), StreamQuery("b")]
    answer = broker_streams._answer(queries, fetched.results, fetched, broker_streams._events_of(0, fetched, queries))
    assert [[event.data for event in page.events] for page in answer.pages] == [[b"new"], [b"old"]]
