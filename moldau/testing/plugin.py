"""The pytest plugin: fixtures for a broker, topics and clients. pytest finds it by the entry point `pytest11`.

Nothing of Moldau is imported before a fixture is used. See docs/develop/testing.md.
"""

from __future__ import annotations

import gc
import sys
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from moldau.testing.clients import AdminFactory, ConsumerFactory, ProducerFactory
    from moldau.testing.faults import Faults
    from moldau.testing.share_group import ShareGroup
    from moldau.testing.threaded import ThreadedBroker

MARKER = "moldau"
NAME_MAX = 100  # characters of a test's name used in its topic name; Kafka allows 249


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("moldau_config", "Settings of moldau_broker, one KEY=VALUE per line.", type="linelist", default=[])
    parser.addini("moldau_partitions", "Partitions of moldau_topic.", default="1")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", f"{MARKER}(partitions=1, config=None): the partition count and topic configs of moldau_topic."
    )


@pytest.fixture(scope="session")
def moldau_config(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Provide the settings of `moldau_broker`, by their Kafka names.

    Override this fixture with session scope, or set `moldau_config` in pytest's ini file with one KEY=VALUE a line.
    """
    settings: dict[str, Any] = {}
    for line in request.config.getini("moldau_config"):
        key, equals, value = line.partition("=")
        if not equals:
            raise pytest.UsageError(f"moldau_config: expected KEY=VALUE, not {line!r}")
        settings[key.strip()] = value.strip()
    return settings


@pytest.fixture(scope="session")
def moldau_broker(moldau_config: dict[str, Any]) -> Iterator[ThreadedBroker]:
    """Provide one running `ThreadedBroker` for the whole test run, or with pytest-xdist one for each worker."""
    with _quick_imports():
        from moldau.testing.threaded import ThreadedBroker

        broker = ThreadedBroker(config=moldau_config)
        broker.start()
    yield broker
    broker.stop()


@pytest.fixture
def moldau_topic(request: pytest.FixtureRequest, moldau_broker: ThreadedBroker) -> Iterator[str]:
    """Provide the name of a new topic, which is deleted when the test ends.

    Configure it with `@pytest.mark.moldau(partitions=3, config={"retention.ms": "60000"})`. The default number of
    partitions is the ini option `moldau_partitions`, or else 1.
    """
    from moldau.core.base.errors import KafkaError

    marker = request.node.get_closest_marker(MARKER)
    wanted = {} if marker is None else dict(marker.kwargs)
    partitions = wanted.pop("partitions", None) or int(request.config.getini("moldau_partitions"))
    config = wanted.pop("config", None)
    if wanted or (marker is not None and marker.args):
        raise pytest.UsageError(f"@pytest.mark.{MARKER} takes partitions= and config=, nothing else")
    name = "".join(letter if letter.isascii() and letter.isalnum() else "-" for letter in request.node.name)
    topic = moldau_broker.create_topic(f"{name[:NAME_MAX]}-{uuid.uuid4().hex[:8]}", partitions, config)
    yield topic
    # The test may have deleted the topic or filled the disk. A leftover topic is removed when the broker stops.
    with suppress(KafkaError):
        moldau_broker.delete_topic(topic)


@pytest.fixture
def moldau_faults(moldau_broker: ThreadedBroker) -> Iterator[Faults]:
    """Provide the `Faults` of `moldau_broker`, which are cleared when the test ends."""
    yield moldau_broker.faults
    moldau_broker.faults.clear()


@pytest.fixture
def moldau_producer(request: pytest.FixtureRequest, moldau_broker: ThreadedBroker) -> ProducerFactory:
    """Provide a `ProducerFactory`: call it for a confluent-kafka producer, or use its methods for other libraries."""
    from moldau.testing.clients import ProducerFactory

    return ProducerFactory(moldau_broker.bootstrap_servers, _keeper(request, moldau_broker))


@pytest.fixture
def moldau_consumer(request: pytest.FixtureRequest, moldau_broker: ThreadedBroker) -> ConsumerFactory:
    """Provide a `ConsumerFactory`: call it for a confluent-kafka consumer, or use its methods for other libraries."""
    from moldau.testing.clients import ConsumerFactory

    return ConsumerFactory(moldau_broker.bootstrap_servers, _keeper(request, moldau_broker))


@pytest.fixture
def moldau_share_group(request: pytest.FixtureRequest, moldau_broker: ThreadedBroker) -> Iterator[ShareGroup]:
    """Provide a new `ShareGroup`, which is deleted with its configs and dead letters when the test ends."""
    from moldau.testing.share_group import temporary_share_group

    with temporary_share_group(moldau_broker, _keeper(request, moldau_broker)) as group:
        yield group


@pytest.fixture
def moldau_admin(request: pytest.FixtureRequest, moldau_broker: ThreadedBroker) -> AdminFactory:
    """Provide an `AdminFactory`: call it for a confluent-kafka admin client, or use its methods for other libraries."""
    from moldau.testing.clients import AdminFactory

    return AdminFactory(moldau_broker.bootstrap_servers, _keeper(request, moldau_broker))


@contextmanager
def _quick_imports() -> Iterator[None]:
    """Import the broker without pytest's assertion rewriting and without garbage collection.

    pytest would rewrite every module of Moldau, because Moldau provides a plugin. The garbage collector would
    repeatedly scan all of pytest's objects. Together they would take longer than the broker's start.
    """
    finders = enumerate(sys.meta_path)
    rewriting = [(at, finder) for at, finder in finders if type(finder).__name__ == "AssertionRewritingHook"]
    collecting = gc.isenabled()
    gc.disable()
    for _, finder in rewriting:
        sys.meta_path.remove(finder)
    try:
        yield
    finally:
        for at, finder in rewriting:
            sys.meta_path.insert(at, finder)
        if collecting:
            gc.enable()


def _keeper(request: pytest.FixtureRequest, broker: ThreadedBroker) -> Callable[[Callable[[], None]], None]:
    """Return a function that registers a client to be closed before the test's topic and event loop are torn down.

    Faults are cleared first: a closing client would otherwise wait for responses that never come.
    """

    def keep(close: Callable[[], None]) -> None:
        def end() -> None:
            broker.faults.clear()
            close()

        request.node.addfinalizer(end)

    return keep
