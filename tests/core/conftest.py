"""Fixtures for all tests of the broker."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.support.brokers.fork_server import ForkServer
from tests.support.brokers.moldau_broker import MoldauBroker


@pytest.fixture
def forked_brokers(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Start the test's broker processes as forks, so that the nodes of a cluster pay for their imports only once."""
    with closing(ForkServer()) as server:
        monkeypatch.setattr(MoldauBroker, "fork_server", server)
        yield
