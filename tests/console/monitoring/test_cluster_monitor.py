"""One login's look at its cluster, again and again."""

from __future__ import annotations

import time

from confluent_kafka import Producer

from moldau.client.config import Connection
from moldau.client.groups.group_admin import commit
from moldau.client.net.broker_pool import BrokerPool
from moldau.console.monitoring.cluster_monitor import ClusterMonitor
from tests.support.brokers.in_process import InProcessBroker
from tests.support.wire.topic_admin import make_topic


def test_polling_gives_rates_lag_and_disk_usage(broker: InProcessBroker) -> None:
    address = f"127.0.0.1:{broker.port}"
    make_topic(address, "watched", 2)
    now = [time.time()]
    watch = ClusterMonitor(lambda: now[0])
    with BrokerPool(Connection.build(address, "")) as brokers:
        commit(brokers, "watchers", {("watched", 0): 0})
        watch.poll(brokers)
        producer = Producer({"bootstrap.servers": address})
        for _ in range(50):
            producer.produce("watched", b"x", partition=0)
        producer.flush()
        now[0] += 10
        seen = watch.poll(brokers)
    assert {rate.name: rate.per_s for rate in seen.rates}["watched"] == 5.0
    assert seen.groups["watchers"].records == 50
    assert [records for _, records, _ in watch.groups.of("watchers").points()][-1] == 50
    assert seen.directories is not None
    assert seen.directories[0].usable_bytes > 0
    assert seen.quorum is not None
    assert watch.is_due()
