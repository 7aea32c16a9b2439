"""One broker in a thread for the tests of `moldau.testing`, without the plugin between."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from moldau.testing.faults import Faults
from moldau.testing.threaded import ThreadedBroker
from tests.support.wire.connection import Wire


@pytest.fixture(scope="module")
def broker() -> Iterator[ThreadedBroker]:
    with ThreadedBroker() as running:
        yield running


@pytest.fixture
def faults(broker: ThreadedBroker) -> Iterator[Faults]:
    yield broker.faults
    broker.faults.clear()


@pytest.fixture
def wire(broker: ThreadedBroker) -> Iterator[Wire]:
    with Wire("127.0.0.1", broker.port) as connection:
        yield connection


@pytest.fixture
def topic(broker: ThreadedBroker, request: pytest.FixtureRequest) -> str:
    return broker.create_topic(f"topic-{abs(hash(request.node.nodeid))}", 2)
