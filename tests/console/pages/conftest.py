"""The console on a cluster with connectors, a registry, entries and an audit log, for the pages that show them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import pytest

from moldau.console.site import ConsoleOptions
from tests.support import peer, requirements
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.process import BrokerProcess
from tests.support.console.asgi_client import Web
from tests.support.console.full_stack import BROKER, Surroundings, fill, surroundings


class Full(NamedTuple):
    """A console, and what it shows."""

    web: Web
    around: Surroundings


@pytest.fixture(scope="package")
def around(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Surroundings]:
    directory = tmp_path_factory.mktemp("surroundings")
    with (
        InProcessBroker(directory / "data", dict(BROKER)) as broker,
        surroundings(directory, f"127.0.0.1:{broker.port}") as it,
    ):
        fill(it)
        yield it


@pytest.fixture(scope="package")
def full(around: Surroundings) -> Iterator[Full]:
    options = ConsoleOptions(registry=around.registry, connect=around.connect)
    with Web({"here": around.bootstrap}, options) as web:
        yield Full(web, around)


@pytest.fixture(scope="package")
def apache_kafka(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    requirements.need_peer()
    settings = peer.SMALL_INTERNAL_TOPICS | peer.QUIET_WHEN_IDLE
    with peer.ApacheKafka(tmp_path_factory.mktemp("apache-kafka"), settings) as running:
        yield running
