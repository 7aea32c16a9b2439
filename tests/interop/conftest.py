"""The broker the interop tests share, and topics on it. TEST_BROKER=apache-kafka runs them on the oracle."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support import requirements
from tests.support.brokers.broker_under_test import chosen
from tests.support.brokers.process import BrokerProcess
from tests.support.peer import QUIET_WHEN_IDLE, ApacheKafka
from tests.support.plugins.tiers import lacks_selected_tiers
from tests.support.security.sasl_listener import add_sasl
from tests.support.wire.topic_admin import make_topic

HERE = Path(__file__).parent

NewTopic = Callable[..., str]


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return lacks_selected_tiers(collection_path, config, folder_tier="slow") or None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if HERE in item.path.parents:
            item.add_marker(pytest.mark.slow)
            # Warnings inside other people's clients are theirs.
            item.add_marker(pytest.mark.filterwarnings("default"))


SETTINGS = {
    # Some records are years old: retention, which first looks half a minute after a start, would delete them.
    "log.initial.task.delay.ms": "86400000",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "share.coordinator.state.topic.num.partitions": "3",
}


@pytest.fixture(autouse=True)
def _untuned_broker(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a `ServeOnThread` from tuning the garbage collector of the test process."""
    monkeypatch.setattr("moldau.core.server.process.runner.reduce_gc_frequency", lambda: None)


@pytest.fixture(scope="session")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """One broker for all tests that do not stop it. A second listener has SASL (`sasl_of`)."""
    running = chosen(tmp_path_factory.mktemp("broker"), SETTINGS)
    add_sasl(running)
    with running:
        yield running


@pytest.fixture(scope="session")
def apache_kafka(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """One Apache Kafka for all tests that do not stop it, with the same listeners."""
    requirements.need_peer()
    running = ApacheKafka(tmp_path_factory.mktemp("apache-kafka"), SETTINGS | QUIET_WHEN_IDLE)
    add_sasl(running)
    with running:
        yield running


@pytest.fixture
def new_topic(broker: BrokerProcess) -> NewTopic:
    """Makes a topic of its own for the test; its name."""

    def make(partitions: int = 1, **configs: str) -> str:
        name = f"topic-{uuid.uuid4().hex[:12]}"
        make_topic(broker.bootstrap, name, partitions, configs)
        return name

    return make
