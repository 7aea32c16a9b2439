"""Ensures that each writer produces only to the kind of broker that it is designed for.

Moldau brokers check stream versions, and Apache Kafka brokers do not. A cluster can have both kinds during a migration.
A broker cannot be replaced without closing its connections, so each connection is checked once, before its first
Produce request.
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
from moldau.core.protocol.mirrors import FORCED_EPOCH
from moldau.eventstore.errors import StoreError

CONDITION = "moldau.append.condition"
KEY_VERSION = "key-version"

_TOPIC = 2  # ConfigResource type
_SETTINGS = [
    CONDITION,
    FORCED_EPOCH,
    "retention.ms",
    "retention.bytes",
    "cleanup.policy",
    "message.timestamp.type",
    "remote.storage.enable",
]


class OtherBrokerKind(StoreError):
    """A partition's leader is the wrong kind of broker for this writer. The request was not sent."""


def settings_request(topic: str) -> DescribeConfigsRequest:
    return DescribeConfigsRequest([DescribeConfigsResource(_TOPIC, topic, _SETTINGS)])


def settings_in(response: DescribeConfigsResponse) -> Mapping[str, str]:
    """Return the topic settings in a DescribeConfigs response. Raise KafkaError if it reports an error.

    Apache Kafka omits an unknown setting or hides its value. Such settings are left out.
    """
    (result,) = response.results
    if result.error_code:
        code = ErrorCode(result.error_code)
        denied = code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        reason = "describe-configs permission is required" if denied else result.error_message
        raise KafkaError(code, f"topic {result.resource_name}: {reason}")
    return {config.name: config.value for config in result.configs if config.value is not None}


class GuardedTopic(AsyncTopic):
    """A topic client that produces to only one kind of broker.

    If `checked` is true, it produces only to brokers that check stream versions (Moldau). If false, it produces only to
    brokers that do not (Apache Kafka).
    """

    def __init__(self, connection: Connection, name: str, *, checked: bool) -> None:
        """Create a topic client that produces to only one kind of broker.

        With `checked`, the client accepts only brokers that check stream versions, as Moldau does. Otherwise it accepts
        only brokers without that check, such as Apache Kafka.
        """
        super().__init__(connection, name)
        self.checked = checked
        self._kinds: WeakKeyDictionary[AsyncBrokerConnection, bool] = WeakKeyDictionary()

    async def admit(self, link: AsyncBrokerConnection) -> None:
        """Raise OtherBrokerKind if a connection leads to the wrong kind of broker. Call this before each Produce.

        The first call for a connection asks the broker, which can raise Unreachable or KafkaError.
        """
        if link not in self._kinds:
            self._learn(link, await link.ask(settings_request(self.name), DescribeConfigsResponse))
        if self._kinds[link] != self.checked:
            raise OtherBrokerKind(
                f"Some partitions of {self.name} are led by Moldau brokers and some by brokers that do not check "
                "versions. A transaction cannot write to both kinds: finish the migration, or use one kind of leader"
            )

    def _learn(self, link: AsyncBrokerConnection, response: DescribeConfigsResponse) -> None:
        """Remember whether the broker on this connection checks stream versions."""
        self._kinds[link] = settings_in(response).get(CONDITION) == KEY_VERSION

    def _produce(self, partition: int, leader: LeaderAndEpoch, request: ProduceRequest) -> Awaitable[ProduceResponse]:
        """Send a Produce request, after checking the kind of broker if this connection is not yet verified."""
        link = self._links.get((leader.address, SHARED))
        # Fast path: the connection is already verified, so avoid the cost of another coroutine.
        if link is not None and not link.closed and self._kinds.get(link) == self.checked:
            return self._ask_leader((partition,), leader.address, request, ProduceResponse)
        return self._admit_and_produce(partition, leader, request)

    async def _admit_and_produce(
        self, partition: int, leader: LeaderAndEpoch, request: ProduceRequest
    ) -> ProduceResponse:
        """Verify that the leader is the right kind of broker, and then send the Produce request."""
        while True:
            link = self._links.get((leader.address, SHARED))
            if link is not None and not link.closed and link in self._kinds:
                if self._kinds[link] != self.checked:
                    self.leaders[partition] = None  # Look up the leader again next time, because it may have changed.
                    await self.admit(link)
                # No other task runs before the request is sent, so the request uses the verified connection.
                return await self._ask_leader((partition,), leader.address, request, ProduceResponse)
            # Ask through `_ask_leader`, because it stops waiting for an unresponsive leader once another broker is
            # elected.
            response = await self._ask_leader(
                (partition,), leader.address, settings_request(self.name), DescribeConfigsResponse
            )
            if link is not None and not link.closed:
                self._learn(link, response)
