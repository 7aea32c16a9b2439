"""Clients of other people's libraries: configured, kept, and closed in the right place."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.testing import clients
from moldau.testing.clients import ClientFactory, ConsumerFactory, MissingClient, ProducerFactory, fresh_group, library


class Recording:
    """Stands for every class of a client library: keeps what it was made with."""

    def __init__(self, *topics: Any, **settings: Any) -> None:
        self.topics = topics
        self.settings = settings
        self.calls: list[str] = []
        self._closed = False

    async def start(self) -> None:
        self.calls.append("start")

    async def stop(self) -> None:
        self.calls.append("stop")

    def subscribe(self, topics: list[str]) -> None:
        self.topics = tuple(topics)

    def close(self) -> None:
        self.calls.append("close")


class Library:
    AIOKafkaConsumer = KafkaConsumer = Recording


@pytest.fixture
def closers(monkeypatch: pytest.MonkeyPatch) -> list[Callable[[], None]]:
    monkeypatch.setattr(clients, "library", lambda _name: Library)
    monkeypatch.setattr("moldau.client.consumer.group_consumer.GroupConsumer", Recording)
    return []


def test_consumers_read_from_the_beginning_in_a_group_of_their_own(closers: list[Callable[[], None]]) -> None:
    make = ConsumerFactory("host:1", closers.append)
    ours: Any = make("a", "b", group="g", config={"auto.offset.reset": "latest"})
    assert ours.topics == ("a", "b")
    (settings,) = [make("a", group="g", config={"x.y": 1})]
    assert settings.topics == ("a",)  # type: ignore[attr-defined]
    python = make.kafka_python("a", auto_offset_reset="latest")
    assert python.settings["auto_offset_reset"] == "latest"
    assert python.settings["group_id"].startswith("group-")
    assert python.settings["bootstrap_servers"] == "host:1"
    for close in closers:
        close()
    assert python.calls == ["close"]
    assert fresh_group() != fresh_group()


def test_settings_for_librdkafka_go_before_the_defaults() -> None:
    factory = ClientFactory("host:1", lambda _close: None)
    settings = factory._confluent({"auto.offset.reset": "latest"}, auto_offset_reset="earliest", group_id="g")
    assert settings == {"bootstrap.servers": "host:1", "auto.offset.reset": "latest", "group.id": "g"}


def test_a_client_of_asyncio_is_stopped_on_its_loop(closers: list[Callable[[], None]]) -> None:
    make = ConsumerFactory("host:1", closers.append)
    loop = asyncio.new_event_loop()
    client = loop.run_until_complete(make.aiokafka("a"))
    closers.pop()()
    assert client.calls == ["start", "stop"]
    stopped = loop.run_until_complete(make.aiokafka("a"))
    stopped._closed = True
    left = loop.run_until_complete(make.aiokafka("a"))
    loop.close()
    closers[0]()
    assert stopped.calls == ["start"], "the test stopped it itself"
    with pytest.raises(RuntimeError, match="stop the client before its loop ends"):
        closers[1]()
    assert left.calls == ["start"]


def test_a_library_that_is_not_there_says_how_to_get_it() -> None:
    with pytest.raises(MissingClient, match="no-such-client is not installed: pip install no-such-client"):
        library("no_such_client.admin")


class FakeProducer:
    """A producer of confluent-kafka that was closed, or that does not get rid of its records."""

    def __init__(self, closed: bool) -> None:
        self.closed = closed
        self.calls: list[str] = []

    def flush(self, _timeout_s: float) -> int:
        if self.closed:
            raise RuntimeError("Producer has been closed")
        return 3

    def purge(self) -> None:
        self.calls.append("purge")

    def close(self) -> None:
        self.calls.append("close")


@pytest.mark.parametrize("closed", [False, True])
def test_a_producer_ends_in_time_and_only_once(
    monkeypatch: pytest.MonkeyPatch, closers: list[Callable[[], None]], closed: bool
) -> None:
    fake = FakeProducer(closed)
    monkeypatch.setattr(clients, "library", lambda _name: SimpleNamespace(Producer=lambda _settings: fake))
    made: Any = ProducerFactory("host:1", closers.append)()
    assert made is fake
    closers.pop()()
    assert fake.calls == ([] if closed else ["purge", "close"])
