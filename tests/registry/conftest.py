"""A broker in this process for the tests that have topics and groups of their own; the REST API without one."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from moldau.client.config import Connection
from tests.support.brokers.in_process import InProcessBroker
from tests.support.registry.memory_registry import MemoryTopic
from tests.support.registry.registry_api import Api


@pytest.fixture(scope="session")
def connection(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    settings = {"moldau.durability": "page-cache", "offsets.topic.num.partitions": "1"}
    with InProcessBroker(tmp_path_factory.mktemp("registry"), settings) as broker:
        yield Connection.build(f"127.0.0.1:{broker.port}", "")


@pytest.fixture
def api() -> Iterator[Api]:
    found = Api(MemoryTopic())
    yield found
    found.close()


@pytest.fixture
def topic() -> MemoryTopic:
    return MemoryTopic()
