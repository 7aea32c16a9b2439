"""A share group for one test, with its consumers and its dead-letter topic."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from moldau.client.config import Connection
from moldau.client.errors import NotFound
from moldau.client.groups.group_admin import delete_group
from moldau.client.groups.group_configs import (
    ACCEPTS_DEAD_LETTERS,
    DEAD_LETTER_COPY,
    DEAD_LETTER_TOPIC,
    OFFSET_RESET,
    alter_group_configs,
    describe_group_configs,
)
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import KafkaError
from moldau.embedded import Value
from moldau.testing.clients import Keep, fresh_group
from moldau.testing.threaded import CALL_S, ThreadedBroker

if TYPE_CHECKING:
    import confluent_kafka


class ShareGroup:
    """A share group that starts at the earliest offset, and copies failed records to a dead-letter topic.

    Do not create it directly: use the fixture `moldau_share_group`.
    """

    def __init__(self, connection: Connection, keep: Keep) -> None:
        self._name = fresh_group()
        self._connection = connection
        self._keep = keep

    @property
    def name(self) -> str:
        """The `group.id`, for code that creates its own share consumers."""
        return self._name

    @property
    def dead_letter_topic(self) -> str:
        """The topic that gets the records which were rejected or delivered too often."""
        return f"dlq.{self._name}"

    def configure(self, config: Mapping[str, Value]) -> None:
        """Change the group's settings.

        Args:
            config: Group settings by their Kafka names, such as `{"share.delivery.count.limit": 2}`.

        Raises:
            KafkaError: The broker rejected a setting.
        """
        texts = {key: str(value).lower() if isinstance(value, bool) else str(value) for key, value in config.items()}
        with BrokerPool(self._connection) as brokers:
            alter_group_configs(brokers, self._name, texts)

    def consumer(self, *topics: str, config: Mapping[str, Any] | None = None) -> confluent_kafka.ShareConsumer:
        """Return a `confluent_kafka.ShareConsumer` with explicit acknowledgements. It is closed when the test ends.

        Args:
            *topics: The topics to subscribe to, if any.
            config: Settings by their librdkafka names. They override the defaults.

        Raises:
            MoldauError: The installed confluent-kafka has no share consumer.
        """
        defaults = {"group.id": self._name, "share.acknowledgement.mode": "explicit", "fetch.wait.max.ms": 100}
        consumer = self._connection.share_consumer({**defaults, **(config or {})})
        self._keep(consumer.close)
        if topics:
            consumer.subscribe(list(topics))
        return consumer


@contextmanager
def temporary_share_group(broker: ThreadedBroker, keep: Keep) -> Iterator[ShareGroup]:
    """Set up a new group, and delete it afterwards."""
    connection = Connection(broker.bootstrap_servers, {"bootstrap.servers": broker.bootstrap_servers}, CALL_S)
    group = ShareGroup(connection, keep)
    broker.create_topic(group.dead_letter_topic, config={ACCEPTS_DEAD_LETTERS: True})
    group.configure({OFFSET_RESET: "earliest", DEAD_LETTER_TOPIC: group.dead_letter_topic, DEAD_LETTER_COPY: True})
    try:
        yield group
    finally:
        broker.faults.clear()
        with BrokerPool(connection) as brokers:
            # Ignore a failed deletion: the group may never have been used, or may still have a running consumer.
            with suppress(NotFound, KafkaError):
                delete_group(brokers, group.name)
            overrides = [config.name for config in describe_group_configs(brokers, group.name) if config.own]
            with suppress(KafkaError):  # ignore errors: the test may have deleted the topic or filled the disk
                alter_group_configs(brokers, group.name, {}, overrides)
                broker.delete_topic(group.dead_letter_topic)
