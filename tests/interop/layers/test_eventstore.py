"""A store on Apache Kafka says that it cannot be, whether its topic is there or not."""

from __future__ import annotations

import asyncio

import pytest

from moldau.eventstore import Store, StoreError
from tests.support.apps.accounts import EVENTS
from tests.support.brokers.process import BrokerProcess
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.peer


def test_apache_kafka_is_refused_at_the_start(apache_kafka: BrokerProcess) -> None:
    make_topic(apache_kafka.bootstrap, "there", 1, {})

    async def open_store(topic: str) -> None:
        with pytest.raises(StoreError, match=f"{topic} cannot hold an event store: .*Apache Kafka is not supported"):
            async with Store(topic, EVENTS, bootstrap_servers=apache_kafka.bootstrap):
                pass

    for topic in ("there", "new"):
        asyncio.run(open_store(topic))
