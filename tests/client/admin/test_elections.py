"""ElectLeaders against one broker."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.elections import PARTITIONS_PER_REQUEST, elect_leaders, needs_election
from moldau.client.config import Connection
from moldau.client.model import PartitionInfo
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode
from tests.support.brokers.in_process import InProcessBroker


def test_a_partition_needs_an_election_without_its_preferred_or_any_leader() -> None:
    partitions = [PartitionInfo(0, leader, (1, 2), (1, 2)) for leader in (1, 2, -1)]
    assert [needs_election(each, {1, 2}, unclean=False) for each in partitions] == [False, True, True]
    assert [needs_election(each, {1, 2}, unclean=True) for each in partitions] == [False, False, True]


@pytest.mark.slow
def test_every_partition_gets_its_result(tmp_path: Path) -> None:
    keys = [("t", index) for index in range(PARTITIONS_PER_REQUEST + 1)]
    with InProcessBroker(tmp_path) as broker, BrokerPool(Connection.build(f"127.0.0.1:{broker.port}", "")) as brokers:
        Admin(Connection.build(f"127.0.0.1:{broker.port}", "")).create_topic("t", 1, 1, {})
        errors = elect_leaders(brokers, keys, unclean=False, timeout_s=10)
    assert list(errors) == keys
    assert errors[keys[0]].code == ErrorCode.ELECTION_NOT_NEEDED
    assert errors[keys[-1]].code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
