"""A broker in this process for the tests that change nothing but topics and groups of their own."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from tests.support.brokers.in_process import InProcessBroker


@pytest.fixture(scope="session")
def shared_connection(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    directory: Path = tmp_path_factory.mktemp("shared")
    with InProcessBroker(directory, {"moldau.durability": "page-cache", "offsets.topic.num.partitions": "1"}) as broker:
        yield Connection.build(f"127.0.0.1:{broker.port}", "")


@pytest.fixture
def brokers(shared_connection: Connection) -> Iterator[BrokerPool]:
    with BrokerPool(shared_connection) as links:
        yield links
