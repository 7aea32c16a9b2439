"""Starts the tests' brokers as forks, which saves their imports. `make prove` starts each one afresh."""

from __future__ import annotations

import pytest

from tests.support.brokers.fork_server import ForkServer
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.plugins.tiers import tier_of
from tests.support.scale import proving

server = ForkServer()


@pytest.hookimpl(tryfirst=True)  # before the fixtures, which may start brokers
def pytest_runtest_setup(item: pytest.Item) -> None:
    MoldauBroker.fork_server = server if tier_of(item) in ("slow", "essential", "external") and not proving() else None


def pytest_unconfigure() -> None:
    server.close()
