"""Makes the many starts of brokers in this folder cheap."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.support.brokers.fork_server import ForkServer
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.plugins.tiers import tier_of
from tests.support.scale import proving


@pytest.fixture(scope="session")
def fork_server() -> Iterator[ForkServer]:
    with closing(ForkServer()) as server:
        yield server


@pytest.fixture(autouse=True)
def _fork_brokers(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, fork_server: ForkServer) -> None:
    """Start each broker as a fork in `make test`. The other commands can afford new interpreters."""
    if tier_of(request.node) == "slow" and not proving():
        monkeypatch.setattr(MoldauBroker, "fork_server", fork_server)
