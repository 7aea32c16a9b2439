"""A cache of partition leaders, with blocking connections to them. Not thread-safe."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from moldau.client.config import Connection, split_address
from moldau.client.errors import Unreachable
from moldau.client.model import Address, PartitionKey
from moldau.client.net.broker_connection import BrokerConnection
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse


class PartitionLeader(NamedTuple):
    address: Address
    epoch: int
    topic_id: bytes


class LeaderCache:
    """The leaders of some topics' partitions, as of the last `refresh`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._links: dict[Address, BrokerConnection] = {}
        self._by_key: dict[PartitionKey, PartitionLeader] = {}
        self.partitions: dict[str, int] = {}  # the number of partitions of each topic

    def refresh(self, topics: Iterable[str], *, create: bool = False, keep: bool = False) -> None:
        """Fetch the current leaders of `topics`. `create` allows automatic topic creation.

        The cache forgets all other topics, unless `keep` is set.

        Raise KafkaError if a topic is missing or not authorized, and Unreachable or LoginFailed if connecting fails.
        """
        request = MetadataRequest(
            [MetadataRequestTopic(name=topic) for topic in topics], allow_auto_topic_creation=create
        )
        response = self._ask_any(request)
        self._connection.learn_brokers(response)
        nodes = {node.node_id: (node.host, node.port) for node in response.brokers}
        if not keep:
            self._by_key.clear()
            self.partitions.clear()
        for topic in response.topics:
            name = topic.name or ""
            if topic.error_code not in (ErrorCode.NONE, ErrorCode.LEADER_NOT_AVAILABLE):
                raise KafkaError(code := ErrorCode(topic.error_code), f"topic {name}: {code.name}")
            self.partitions[name] = len(topic.partitions)
            for part in topic.partitions:
                if part.leader_id in nodes:
                    leader = PartitionLeader(nodes[part.leader_id], part.leader_epoch, topic.topic_id)
                    self._by_key[name, part.partition_index] = leader

    def of(self, key: PartitionKey) -> PartitionLeader | None:
        """Return the cached leader of a partition, or None."""
        return self._by_key.get(key)

    def all(self, topic: str) -> list[PartitionLeader]:
        return [leader for (name, _), leader in self._by_key.items() if name == topic]

    def link(self, address: Address) -> BrokerConnection:
        """Return the connection to a leader, and open it if necessary. Raise Unreachable or LoginFailed on failure."""
        if address not in self._links:
            self._links[address] = self._connection.open_link(address)
        return self._links[address]

    def is_connected(self, address: Address) -> bool:
        return address in self._links

    def drop(self, address: Address) -> None:
        """Stop using a connection, for example because it is broken or has an abandoned request in flight."""
        link = self._links.pop(address, None)
        if link is not None:
            self._connection.release_link(address, link)

    def close(self) -> None:
        for address in list(self._links):
            self.drop(address)

    def _ask_any(self, request: MetadataRequest) -> MetadataResponse:
        """Send a Metadata request to the first broker that responds.

        A separate connection is used, because the connections to the leaders may have requests in flight.
        """
        problem: Unreachable | None = None
        known = {leader.address: None for leader in self._by_key.values()}
        servers = [*self._connection.bootstrap.split(","), *self._connection.fallback_servers]
        for address in dict.fromkeys([*map(split_address, servers), *known]):
            try:
                link = self._connection.open_link(address)
                try:
                    return link.ask(request, MetadataResponse)
                finally:
                    self._connection.release_link(address, link)
            except Unreachable as error:
                problem = problem or error
        raise problem or Unreachable("no bootstrap server is configured")
