"""Client factories for tests: confluent-kafka, aiokafka and kafka-python. Clients are closed when the test ends.

Call a factory for confluent-kafka, await `factory.aiokafka(...)`, or call `factory.kafka_python(...)`. Each takes its
library's own settings, which override the defaults here. Only the requested library is imported.
"""

from __future__ import annotations

import asyncio
import importlib
import uuid
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from moldau.core.base.errors import MoldauError

if TYPE_CHECKING:
    import confluent_kafka
    from confluent_kafka.admin import AdminClient

FLUSH_S = 5.0

Close = Callable[[], None]
# Registers a function that closes a client at the end of the test.
Keep = Callable[[Close], None]


class MissingClient(MoldauError):
    """A client library is not installed. The message says how to install it."""


class ClientFactory:
    """Creates clients of one kind for one test, connected to its broker."""

    def __init__(self, bootstrap_servers: str, keep: Keep) -> None:
        self.bootstrap_servers = bootstrap_servers
        self._keep = keep
        self._alive: list[Any] = []  # keeps clients from being collected, which would cancel their futures

    def _confluent(self, config: Mapping[str, Any] | None, **defaults: Any) -> dict[str, Any]:
        """Build confluent-kafka settings from the broker's address, `defaults` and the test's `config`."""
        settings = {key.replace("_", "."): value for key, value in defaults.items()}
        return {"bootstrap.servers": self.bootstrap_servers, **settings, **(config or {})}

    async def _started(self, client: Any, stop: str = "stop") -> Any:
        """Start an aiokafka client, and arrange for it to be stopped at the end of the test."""
        loop = asyncio.get_running_loop()
        await client.start()
        self._keep(lambda: _on_its_loop(loop, client, stop))
        return client

    def _closed_at_end(self, client: Any) -> Any:
        self._keep(client.close)
        return client


class ProducerFactory(ClientFactory):
    """Creates producers that are connected to the test's broker, and closes them when the test ends.

    Do not create it directly: use the fixture `moldau_producer`.
    """

    def __call__(self, config: Mapping[str, Any] | None = None) -> confluent_kafka.Producer:
        """Return a `confluent_kafka.Producer`. At the end of the test, it is flushed for up to five seconds.

        Args:
            config: Settings by their librdkafka names. They override the defaults.
        """
        module = library("confluent_kafka")
        producer: confluent_kafka.Producer = module.Producer(self._confluent(config))

        def close() -> None:
            try:
                left = producer.flush(FLUSH_S)
            except RuntimeError:
                return  # the test has already closed the producer
            if left:
                producer.purge()
            # Confluent-kafka has `close` since 2.13. An older producer closes when it is garbage collected.
            if hasattr(producer, "close"):
                producer.close()

        self._keep(close)
        return producer

    async def aiokafka(self, **settings: Any) -> Any:
        """Return an `aiokafka.AIOKafkaProducer` that is started.

        Args:
            **settings: Keyword arguments for the client's constructor, except for `bootstrap_servers`.

        Raises:
            MissingClient: The library is not installed.
        """
        module = library("aiokafka")
        return await self._started(module.AIOKafkaProducer(bootstrap_servers=self.bootstrap_servers, **settings))

    def kafka_python(self, **settings: Any) -> Any:
        """Return a `kafka.KafkaProducer` of kafka-python.

        Args:
            **settings: Keyword arguments for the client's constructor, except for `bootstrap_servers`.

        Raises:
            MissingClient: The library is not installed.
        """
        module = library("kafka")
        return self._closed_at_end(module.KafkaProducer(bootstrap_servers=self.bootstrap_servers, **settings))


class ConsumerFactory(ClientFactory):
    """Creates consumers that read the test's broker from the earliest offset, and closes them when the test ends.

    Do not create it directly: use the fixture `moldau_consumer`.
    """

    def __call__(
        self, *topics: str, group: str | None = None, config: Mapping[str, Any] | None = None
    ) -> confluent_kafka.Consumer:
        """Return a `confluent_kafka.Consumer`.

        Args:
            *topics: The topics to subscribe to, if any.
            group: The consumer group. The default is a new one.
            config: Settings by their librdkafka names. They override the defaults.
        """
        from moldau.client.consumer.group_consumer import GroupConsumer

        settings = self._confluent(config, group_id=group or fresh_group(), auto_offset_reset="earliest")
        consumer: confluent_kafka.Consumer = self._closed_at_end(GroupConsumer(settings))
        if topics:
            consumer.subscribe(list(topics))
        return consumer

    async def aiokafka(self, *topics: str, group: str | None = None, **settings: Any) -> Any:
        """Return an `aiokafka.AIOKafkaConsumer` that is started.

        Args:
            *topics: The topics to subscribe to, if any.
            group: The consumer group. The default is a new one.
            **settings: Keyword arguments for the client's constructor, except for `bootstrap_servers`.

        Raises:
            MissingClient: The library is not installed.
        """
        module = library("aiokafka")
        defaults = {"group_id": group or fresh_group(), "auto_offset_reset": "earliest"}
        consumer = module.AIOKafkaConsumer(
            *topics, bootstrap_servers=self.bootstrap_servers, **{**defaults, **settings}
        )
        return await self._started(consumer)

    def kafka_python(self, *topics: str, group: str | None = None, **settings: Any) -> Any:
        """Return a `kafka.KafkaConsumer` of kafka-python.

        Args:
            *topics: The topics to subscribe to, if any.
            group: The consumer group. The default is a new one.
            **settings: Keyword arguments for the client's constructor, except for `bootstrap_servers`.

        Raises:
            MissingClient: The library is not installed.
        """
        module = library("kafka")
        defaults = {"group_id": group or fresh_group(), "auto_offset_reset": "earliest"}
        return self._closed_at_end(
            module.KafkaConsumer(*topics, bootstrap_servers=self.bootstrap_servers, **{**defaults, **settings})
        )


class AdminFactory(ClientFactory):
    """Creates admin clients that are connected to the test's broker, and releases them when the test ends.

    Do not create it directly: use the fixture `moldau_admin`.
    """

    def __call__(self, config: Mapping[str, Any] | None = None) -> AdminClient:
        """Return a `confluent_kafka.admin.AdminClient`.

        Args:
            config: Settings by their librdkafka names. They override the defaults.
        """
        admin: AdminClient = library("confluent_kafka.admin").AdminClient(self._confluent(config))
        self._alive.append(admin)
        return admin

    async def aiokafka(self, **settings: Any) -> Any:
        """Return an `aiokafka.admin.AIOKafkaAdminClient` that is started.

        Args:
            **settings: Keyword arguments for the client's constructor, except for `bootstrap_servers`.

        Raises:
            MissingClient: The library is not installed.
        """
        module = library("aiokafka.admin")
        client = module.AIOKafkaAdminClient(bootstrap_servers=self.bootstrap_servers, **settings)
        return await self._started(client, "close")

    def kafka_python(self, **settings: Any) -> Any:
        """Return a `kafka.KafkaAdminClient` of kafka-python.

        Args:
            **settings: Keyword arguments for the client's constructor, except for `bootstrap_servers`.

        Raises:
            MissingClient: The library is not installed.
        """
        module = library("kafka")
        return self._closed_at_end(module.KafkaAdminClient(bootstrap_servers=self.bootstrap_servers, **settings))


def library(name: str) -> Any:
    """Import a client library. Raise MissingClient if it is not installed."""
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        package = {"kafka": "kafka-python"}.get(name.partition(".")[0], name.partition(".")[0].replace("_", "-"))
        raise MissingClient(f"{package} is not installed: pip install {package}") from error


def fresh_group() -> str:
    """Return a new, unique group id."""
    return f"group-{uuid.uuid4().hex[:12]}"


def _on_its_loop(loop: asyncio.AbstractEventLoop, client: Any, stop: str) -> None:
    """Stop an asyncio client after its test, on the loop that it was started on.

    Raise RuntimeError if the client is still running but that loop is closed.
    """
    if getattr(client, "_closed", False):
        return
    if loop.is_closed():
        raise RuntimeError(f"the event loop of {client!r} is gone: stop the client before its loop ends")
    ended = getattr(client, stop)()
    if loop.is_running():
        asyncio.run_coroutine_threadsafe(ended, loop).result(FLUSH_S)
    else:
        loop.run_until_complete(ended)
