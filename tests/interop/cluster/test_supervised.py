"""Apache Kafka's controller hears from Moldau that a broker has died, and does not wait for its session."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from tests.support import requirements
from tests.support.brokers.cluster import CLUSTER_ID, SHARED_FEATURES, SideBySide
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.process import children_of
from tests.support.peer import ApacheKafka
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import admin_client, make_topic

pytestmark = pytest.mark.external


def test_a_crashed_broker_is_fenced_by_its_supervisor_or_its_next_process(tmp_path: Path) -> None:
    """Its sessions outlast the test. Broker 2 is supervised; broker 3 is started again by hand, and only follows."""
    requirements.need_peer()
    kafka = ApacheKafka(tmp_path / "kafka", {"broker.session.timeout.ms": "3600000"})
    kafka.cluster_id = CLUSTER_ID
    kafka.features = SHARED_FEATURES
    configs = {
        "process.roles": "broker",
        "moldau.cluster.id": CLUSTER_ID,
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.voters": f"1@{kafka.controller_address}",
    }
    supervised = SideBySide(tmp_path / "2", {**configs, "node.id": "2"}, brokers=1)
    single = MoldauBroker(tmp_path / "3", {**configs, "node.id": "3"})

    def live() -> set[int]:
        return set(admin_client(kafka.bootstrap).list_topics(timeout=30).brokers)

    try:
        for node in (kafka, supervised, single):
            node.start()
        make_topic(single.bootstrap, "orders", replicas=[(1, 3)])
        wait_until(lambda: live() == {1, 2, 3}, "all are there")

        os.kill(children_of(supervised.pid)[0], signal.SIGKILL)  # it has no partition: its next process says nothing
        wait_until(lambda: live() == {1, 3}, "broker 2 is fenced")

        single.kill()
        single.launch()
        wait_until(lambda: live() == {1}, "broker 3 is fenced")
    finally:
        supervised.stop()
        for node in (single, kafka):
            node.kill()
