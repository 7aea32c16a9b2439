"""One broker in this process for the console's unit tests, and the console on it; topics have names of their own."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.console.asgi_client import Web


@pytest.fixture(scope="session")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    with InProcessBroker(tmp_path_factory.mktemp("console"), SMALL_INTERNAL_TOPICS) as started:
        yield started
        assert started.errors == []


@pytest.fixture
def web(broker: InProcessBroker) -> Iterator[Web]:
    with Web({"here": f"127.0.0.1:{broker.port}"}) as started:
        yield started


@pytest.fixture(scope="module")
def chromium():
    """Not for the whole run: its event loop would be in the way of tests that have one of their own."""
    from tests.support.console.browser import Chromium  # `make test` does not install Playwright

    with Chromium() as started:
        yield started
