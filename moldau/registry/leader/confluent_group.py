"""Detects whether Confluent's registry is active: its instances form a group with the protocol type `sr`."""

from __future__ import annotations

from moldau.client.admin.propagation import retry_while
from moldau.client.config import Connection
from moldau.client.errors import COORDINATOR_NOT_READY, Unreachable, checked, raise_for_error
from moldau.client.net.broker_pool import GROUP_KEY, BrokerPool, find_coordinator
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.messages.describe_groups import DescribeGroupsRequest, DescribeGroupsResponse

GROUP = "schema-registry"
PROTOCOL_TYPE = "sr"
RETRY_S = 0.1


class ConfluentGroup:
    """Watches the group of Confluent's registries over a persistent connection. It is not thread-safe."""

    def __init__(self, connection: Connection, name: str = GROUP) -> None:
        self.name = name
        self._connection = connection
        self._brokers = BrokerPool(connection)
        self._coordinator = -1

    def is_active(self) -> bool:
        """Return whether a Confluent registry is in the group.

        Raise Unreachable, LoginFailed or KafkaError if the broker cannot be asked.
        """
        return retry_while(KafkaError, self._ask, self._connection.timeout_s, RETRY_S, COORDINATOR_NOT_READY)

    def _ask(self) -> bool:
        """Return whether the group has members. Close the connection after any error."""
        was_kept = self._coordinator >= 0
        try:
            return self._has_members()
        except BaseException as error:
            self.close()
            if was_kept and isinstance(error, Unreachable):  # the broker closes idle connections
                return self._ask()
            raise

    def close(self) -> None:
        self._brokers.close()
        self._brokers = BrokerPool(self._connection)
        self._coordinator = -1

    def _has_members(self) -> bool:
        if self._coordinator < 0:
            coordinator = checked(find_coordinator(self._brokers, GROUP_KEY, self.name))
            self._coordinator = coordinator.node_id
        link = self._brokers.node(self._coordinator)
        (group,) = link.ask(DescribeGroupsRequest([self.name]), DescribeGroupsResponse).groups
        if group.error_code == ErrorCode.GROUP_ID_NOT_FOUND:
            return False
        raise_for_error(group.error_code, group.error_message)
        return group.protocol_type == PROTOCOL_TYPE and bool(group.members)
