"""The transactional producer under both transaction versions: commit, abort, fencing and the timeout."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from moldau.client.events.async_topic import AsyncTopic
from moldau.client.events.transactional import ProducerFenced, TransactionalProducer
from moldau.core.protocol.messages.api_versions import ApiVersionsResponse
from tests.support.apps.event_store_connections import connection_to
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port
from tests.support.log.log_batches import make_batch
from tests.support.wire.topic_admin import make_topic


class WithoutFeatures(TransactionalProducer):
    """Sees a cluster before transaction version 2."""

    async def _ask_coordinator(self, request: Any, response: type[Any], version: int | None) -> Any:
        result = await super()._ask_coordinator(request, response, version)
        if isinstance(result, ApiVersionsResponse):
            result.finalized_features = []
        return result


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    settings = {"transaction.state.log.num.partitions": "1"}
    with InProcessBroker(tmp_path_factory.mktemp("broker"), settings) as running:
        yield running


async def committed(topic: AsyncTopic, partition: int, past: int) -> list[bytes | None]:
    values = []
    offset = 0
    while offset <= past:
        found = await topic.fetch(partition, offset, 1000)
        values += [record.value for batch in found.batches for record in batch.records()]
        offset = found.next_offset
    return values


@pytest.mark.parametrize("kind", [TransactionalProducer, WithoutFeatures])
def test_only_committed_transactions_are_read(broker: InProcessBroker, kind: type[TransactionalProducer]) -> None:
    name = kind.__name__
    connection = connection_to(broker.port)
    make_topic(f"127.0.0.1:{broker.port}", name, 2, {})

    async def case() -> None:
        topic = AsyncTopic(connection, name)
        await topic.open()
        first = kind(connection, topic, name, 60_000)
        second = kind(connection, topic, name, 60_000)
        hasty = kind(connection, topic, f"{name}-hasty", 200)
        for value in (b"a", b"aborted", b"b"):
            for partition in (0, 1, 0):
                await first.append(partition, make_batch([value]))
            await (first.abort() if value == b"aborted" else first.commit())
        assert first._steps.epoch == (3 if kind is TransactionalProducer else 0)
        await first.append(0, make_batch([b"fenced"]))
        await second.init()
        with pytest.raises(ProducerFenced):
            await first.commit()
        await hasty.append(0, make_batch([b"late"]))
        ends = [await second.append(partition, make_batch([b"c"])) for partition in (0, 1)]
        await second.commit()
        assert await committed(topic, 0, ends[0]) == [b"a", b"a", b"b", b"b", b"c"]  # once `hasty` has timed out
        assert await committed(topic, 1, ends[1]) == [b"a", b"b", b"c"]
        with pytest.raises(ProducerFenced):
            await hasty.commit()
        end = await first.append(1, make_batch([b"d"]))  # takes the id back
        await first.commit()
        assert (await committed(topic, 1, end))[-1] == b"d"
        for each in (first, second, hasty, topic):
            each.close()

    asyncio.run(case())


def test_an_unreachable_coordinator_is_looked_up_again(broker: InProcessBroker) -> None:
    connection = connection_to(broker.port)
    make_topic(f"127.0.0.1:{broker.port}", "moved", 1, {})

    async def case() -> None:
        topic = AsyncTopic(connection, "moved")
        await topic.open()
        producer = TransactionalProducer(connection, topic, "moved", 60_000)
        end = await producer.append(0, make_batch([b"a"]))
        producer._coordinator = "127.0.0.1", free_port()  # as if its broker had been killed
        await producer.commit()
        assert await committed(topic, 0, end) == [b"a"]
        producer.close()
        topic.close()

    asyncio.run(case())
