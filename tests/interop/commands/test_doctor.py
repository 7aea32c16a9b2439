"""`moldau doctor --write` against a real broker, Moldau or Apache Kafka."""

from __future__ import annotations

import json

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.process import BrokerProcess
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_a_healthy_broker_passes_and_the_test_topic_is_removed(
    broker: BrokerProcess, capsys: pytest.CaptureFixture[str]
) -> None:
    command = ["doctor", "-b", broker.bootstrap, "--cluster-only", "--write", "--output", "json"]
    assert run(command) == Exit.OK, capsys.readouterr()
    rows = {row["check"]: row for row in json.loads(capsys.readouterr().out)}
    cluster_checks = ["bootstrap", "metadata", "protocol", "advertised", "partitions", "log directories"]
    assert list(rows) == [*cluster_checks, "produce", "consume", "broker's clock"]
    assert {row["status"] for row in rows.values()} == {"ok"}, rows
    assert "metadata.version" in rows["protocol"]["found"]
    cluster = Admin(Connection.build(broker.bootstrap, ""))

    def nothing_is_left() -> bool:
        return not any(topic.name.startswith("moldau-doctor-") for topic in cluster.topics())

    wait_until(nothing_is_left, "the doctor's topic is gone")  # only ever waits on the oracle


def test_the_balancer_commands_work_or_say_that_the_cluster_has_none(
    broker: BrokerProcess, capsys: pytest.CaptureFixture[str]
) -> None:
    is_moldau = isinstance(broker, MoldauBroker)
    for command in ("balancer", "maintenance"):
        assert run(["cluster", command, "-b", broker.bootstrap]) == (Exit.OK if is_moldau else Exit.ERROR)
        assert ("runs Apache Kafka" in capsys.readouterr().err) != is_moldau
