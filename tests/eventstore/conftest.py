"""The contract fixture: `run(case)` runs a case in memory, on Moldau and on Apache Kafka."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Iterator

import pytest

from moldau.eventstore import MemoryLog
from moldau.eventstore.logs.topic_log import TopicLog
from tests.support import peer, requirements
from tests.support.apps.event_store_connections import Case, Run, connection_to
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.process import BrokerProcess

SETTINGS = {
    "moldau.durability": "page-cache",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
}


@pytest.fixture(scope="session")
def store_broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    with InProcessBroker(tmp_path_factory.mktemp("broker"), SETTINGS) as running:
        yield running


@pytest.fixture(scope="session")
def store_kafka(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    requirements.need_peer()
    settings = peer.SMALL_INTERNAL_TOPICS | peer.QUIET_WHEN_IDLE
    with peer.ApacheKafka(tmp_path_factory.mktemp("apache-kafka"), settings) as running:
        yield running


@pytest.fixture(params=["memory", "native", pytest.param("kafka", marks=pytest.mark.external)])
def backend(request: pytest.FixtureRequest) -> str:
    """Parametrize `backend` to run a test on fewer of them."""
    return str(request.param)


@pytest.fixture
def run(backend: str, request: pytest.FixtureRequest) -> Run:
    """`run(case, partitions=3)` awaits `case(logs)`. Each call of `logs()` is another client of the same new log."""
    server = {"native": "store_broker", "kafka": "store_kafka"}.get(backend)
    connection = None if server is None else connection_to(request.getfixturevalue(server).port)

    def call(case: Case, partitions: int = 3) -> None:
        async def main() -> None:
            if connection is None:
                log = MemoryLog(partitions)
                await case(lambda: log)
            else:
                topic = f"accounts-{uuid.uuid4().hex[:8]}"
                await case(lambda: TopicLog(connection, topic, partitions))

        asyncio.run(main())

    return call
