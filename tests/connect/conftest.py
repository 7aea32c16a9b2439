"""A broker in this process, empty for each test."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.core.base.errors import KafkaError
from moldau.security.roles import CUT_TOPIC_PREFIX
from tests.support.apps.connect_rig import ConnectRig
from tests.support.brokers.in_process import InProcessBroker, UnsyncedFiles
from tests.support.registry.memory_registry import MemoryTopic
from tests.support.registry.registry_api import Api
from tests.support.waiting import wait_until

# No test crashes this broker, so it needs neither syncs nor large internal topics.
BROKER_SETTINGS = {
    "moldau.durability": "page-cache",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
}


@pytest.fixture(autouse=True, scope="module")
def sqlite_without_syncs() -> Iterator[None]:
    """Turn off SQLite's syncs and journal files. They cost more than the statements, and no test needs them."""
    connect = sqlite3.connect

    def connect_without_syncs(*args: Any, **options: Any) -> sqlite3.Connection:
        database: sqlite3.Connection = connect(*args, **options)
        with suppress(sqlite3.DatabaseError):  # a locked or damaged file must fail in the code under test
            database.executescript("PRAGMA synchronous = OFF; PRAGMA journal_mode = MEMORY")
        return database

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(sqlite3, "connect", connect_without_syncs)
        yield


@pytest.fixture(scope="session")
def connection(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    with InProcessBroker(tmp_path_factory.mktemp("broker"), BROKER_SETTINGS, files=UnsyncedFiles()) as broker:
        yield Connection.build(f"127.0.0.1:{broker.port}", "")


def delete_topics(cluster: Admin) -> None:
    for topic in cluster.topics():
        if not topic.name.startswith("__") or topic.name.startswith(CUT_TOPIC_PREFIX):
            cluster.delete_topic(topic.name)


@pytest.fixture
def rig(tmp_path: Path, connection: Connection) -> Iterator[ConnectRig]:
    cluster = Admin(connection)
    delete_topics(cluster)  # a client that outlived its test may have created a topic again
    cluster.create_topic("lines", 1, 1, {})
    rig = ConnectRig(tmp_path, connection)

    def is_served() -> bool:
        with suppress(KafkaError):
            return rig.values() == []
        return False

    wait_until(is_served)
    yield rig
    delete_topics(cluster)
    for group in cluster.groups():
        cluster.delete_group(group.name)


@pytest.fixture(scope="session")
def registry_api() -> Iterator[Api]:
    api = Api(MemoryTopic())
    yield api
    api.close()


@pytest.fixture
def registry(registry_api: Api) -> str:
    """The address of a schema registry without subjects."""
    registry_api.topic.clear()
    return f"http://{registry_api.listener.address}"
