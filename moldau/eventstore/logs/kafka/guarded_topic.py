"""A store asks each broker whether it checks versions, so a mixed cluster never gets an unchecked append.

Open stores continue when you start the other kind of broker on the same data directory, and during a live migration
from Kafka to Moldau. A live migration from Moldau rejects a topic with `moldau.append.condition`. A transaction that
writes to leaders of both kinds fails with `StoreError`.

Implementation:
Keeps a writer away from brokers of the other kind, in a mixed cluster or after a migration.

The kind belongs to a connection: a broker cannot be replaced without closing it. So each connection is asked once,
before its first Produce.
"""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from weakref import WeakKeyDictionary

from moldau.client.config import Connection
from moldau.client.events.async_topic import SHARED, AsyncTopic, LeaderAndEpoch
from moldau.client.net.async_broker_connection import AsyncBrokerConnection
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from moldau.core.protocol.messages.produce import ProduceRequest, ProduceResponse
from moldau.eventstore.errors import StoreError

CONDITION, KEY_VERSION = "moldau.append.condition", "key-version"

_TOPIC = 2  # ConfigResource type
_SETTINGS = [
    CONDITION,
    "retention.ms",
    "retention.bytes",
    "cleanup.policy",
    "message.timestamp.type",
    "remote.storage.enable",
]


class OtherBrokerKind(StoreError):
    """A partition's leader needs the other writer. The request was not sent to it."""


def settings_request(topic: str) -> DescribeConfigsRequest:
    return DescribeConfigsRequest([DescribeConfigsResource(_TOPIC, topic, _SETTINGS)])


def settings_in(response: DescribeConfigsResponse) -> Mapping[str, str]:
    """Apache Kafka omits a setting that it does not know, or hides its value. Raises KafkaError."""
    (result,) = response.results
    if result.error_code:
        code = ErrorCode(result.error_code)
        denied = code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        reason = "describe-configs permission is required" if denied else result.error_message
        raise KafkaError(code, f"topic {result.resource_name}: {reason}")
    return {config.name: config.value for config in result.configs if config.value is not None}


class GuardedTopic(AsyncTopic):
    """Produces only to brokers that check this topic's versions, or with `checked=False` only to those that do not."""

    def __init__(self, connection: Connection, name: str, *, checked: bool) -> None:
        super().__init__(connection, name)
        self.checked = checked
        self._kinds: WeakKeyDictionary[AsyncBrokerConnection, bool] = WeakKeyDictionary()

    async def admit(self, link: AsyncBrokerConnection) -> None:
        """Call before each Produce on a connection. Raises OtherBrokerKind, Unreachable, KafkaError."""
        if link not in self._kinds:
            self._learn(link, await link.ask(settings_request(self.name), DescribeConfigsResponse))
        if self._kinds[link] != self.checked:
            raise OtherBrokerKind(
                f"Some partitions of {self.name} are led by Moldau brokers and some by brokers that do not check "
                "versions. A transaction cannot write to both kinds: finish the migration, or move all leaders to one"
            )

    def _learn(self, link: AsyncBrokerConnection, response: DescribeConfigsResponse) -> None:
        self._kinds[link] = settings_in(response).get(CONDITION) == KEY_VERSION

    def _produce(self, partition: int, leader: LeaderAndEpoch, request: ProduceRequest) -> Awaitable[ProduceResponse]:
        link = self._links.get((leader.address, SHARED))
        if link is not None and not link.closed and self._kinds.get(link) == self.checked:  # saves a coroutine
            return self._ask_leader(partition, leader, request, ProduceResponse)
        return self._admit_and_produce(partition, leader, request)

    async def _admit_and_produce(
        self, partition: int, leader: LeaderAndEpoch, request: ProduceRequest
    ) -> ProduceResponse:
        while True:
            link = self._links.get((leader.address, SHARED))
            if link is not None and not link.closed and link in self._kinds:
                if self._kinds[link] != self.checked:
                    self.leaders[partition] = None  # it may no longer lead
                    await self.admit(link)
                # Nothing suspends before the request is sent on this link.
                return await self._ask_leader(partition, leader, request, ProduceResponse)
            # Asked like any request to a leader, so that a frozen one is given up after an election.
            found = await self._ask_leader(partition, leader, settings_request(self.name), DescribeConfigsResponse)
            if link is not None and not link.closed:
                self._learn(link, found)
