"""A program without an address is warned if MOLDAU_BOOTSTRAP names another cluster. Nothing here connects."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from moldau.client.config import Connection
from moldau.client.default_address import warn_of_default_address
from moldau.eventstore import Store
from moldau.eventstore.logs.topic_log import TopicLog
from moldau.streams import App
from tests.support.apps.accounts import EVENTS

WARNING = "bank has no address, so it connects to localhost:9092, although MOLDAU_BOOTSTRAP is 127.0.0.1:11000"
ADDRESSES = [{}, {"bootstrap_servers": "localhost:9092"}, {"settings": {"bootstrap.servers": "localhost:9092"}}]


@pytest.fixture(autouse=True)
def other_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MOLDAU_BOOTSTRAP", "127.0.0.1:11000")
    monkeypatch.setattr(TopicLog, "open", AsyncMock())


async def open_and_close(store: Store) -> None:
    async with store:
        pass


@pytest.mark.parametrize("address", ADDRESSES)
def test_only_a_store_without_an_address_warns(address: dict[str, Any], caplog: pytest.LogCaptureFixture) -> None:
    asyncio.run(open_and_close(Store("bank", EVENTS, **address)))
    assert (WARNING in caplog.text) == (not address)


def test_a_store_that_a_command_has_connected_does_not_warn(caplog: pytest.LogCaptureFixture) -> None:
    store = Store("bank", EVENTS)
    store.connect(Connection.build("127.0.0.1:11000", ""))
    asyncio.run(open_and_close(store))
    assert not caplog.text


@pytest.mark.parametrize("address", ADDRESSES)
def test_an_app_without_an_address_warns_and_keeps_its_cluster(
    address: dict[str, Any], caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("moldau.streams.runtime.process.run", run := Mock())
    app = App("bank", **address)
    app.stream("in").to("out")
    app.run()
    assert run.call_args.args[2].bootstrap == "localhost:9092"
    assert (WARNING in caplog.text) == (not address)


@pytest.mark.parametrize("servers", ["", "127.0.0.1:9092", "9092", "[::1]:9092", "no:port,localhost"])
def test_another_spelling_of_the_default_is_no_other_cluster(
    servers: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MOLDAU_BOOTSTRAP", servers)
    warn_of_default_address("The store bank")
    assert not caplog.text
