"""The context that handlers receive: the client's identity and the broker's services.

There is one context per connection; `client_id` is updated for each request.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from moldau.core.base.errors import ErrorCode
from moldau.core.base.executors import do_nothing
from moldau.core.server.dispatch.services import BrokerServices, ClientIdentity
from moldau.core.server.quotas.client_quotas import (
    ClientMeters,
    ClientQuotaManager,
    MutationQuota,
    QuotaIdentity,
    identity_of,
)
from moldau.core.server.tenant_limits.mutations import TenantMutationQuota

if TYPE_CHECKING:
    from moldau.core.config.broker_config import BrokerConfig
    from moldau.core.coordinators.group.coordinator import GroupCoordinator
    from moldau.core.metadata.configs.config_view import ConfigView
    from moldau.core.metadata.controller.quorum_controller import QuorumController
    from moldau.core.replication.idle_partitions import IdlePartitions
    from moldau.core.replication.replica_manager import ReplicaManager
    from moldau.core.server.dispatch.logins.sasl_authenticator import SaslAuthenticator
    from moldau.security.acl import Authorizer

# A denied access: operation, resource type, resource name.
Denial = tuple[int, int, str]

# Cached write permissions: the authorizer, the principal, and the allowed topics by name or id.
WritableTopics = tuple["Authorizer | None", str, set[str | bytes]]


class RequestContext(ClientIdentity):
    """One connection as handlers see it."""

    __slots__ = (
        "_client",
        "authentication",
        "denials",
        "forwarded",
        "hang_up",
        "idle_partitions",
        "local_address",
        "on_closed",
        "token_login",
        "writable",
    )

    def __init__(self, services: BrokerServices, listener_name: str, client_host: str, local: tuple[str, int]) -> None:
        """Create the context that request handlers get for one client connection."""
        super().__init__(services, listener_name, client_host)
        self.local_address = local
        self.authentication: SaslAuthenticator | None = None  # None unless the listener uses SASL
        self.forwarded = False  # the request came in an Envelope from another broker
        self.token_login = False  # the forwarded principal used a delegation token
        self.denials: list[Denial] | None = None  # collected for the current request if denials are audited
        self.writable: WritableTopics | None = None  # maintained by the ACL check of Produce
        self.idle_partitions: IdlePartitions | None = None  # created by the first Fetch of many partitions
        self._client: ClientMeters | None = None  # cache for `client`
        self.on_closed: Callable[[], None] | None = None  # called when the connection closes
        self.hang_up: Callable[[str], None] = do_nothing  # closes the connection, given a reason

    def detach(self) -> None:
        """Break the reference cycles of a closed connection, so that it is freed at once.

        Otherwise, under a flood of connections, the garbage collector blocks the loop for 30 ms every few seconds.
        """
        self.token_login = self.by_token
        self.authentication = self.on_closed = None
        self.hang_up = do_nothing
        if self.idle_partitions is not None:
            self.idle_partitions.clear()

    @property
    def by_token(self) -> bool:
        """Whether the client logged in with a delegation token."""
        return self.token_login or (self.authentication is not None and self.authentication.by_token)

    @property
    def on_controller_listener(self) -> bool:
        return self.services.of_clients is not None

    @property
    def config(self) -> BrokerConfig:
        return self.services.config

    @property
    def controller(self) -> QuorumController:
        return self.services.controller

    @property
    def config_view(self) -> ConfigView:
        return self.services.config_view

    @property
    def replicas(self) -> ReplicaManager:
        return self.services.replicas

    @property
    def groups(self) -> GroupCoordinator:
        return self.services.groups

    @property
    def quota_identity(self) -> QuotaIdentity:
        """The user name and client id, for quotas."""
        return identity_of(self.principal, self.client_id)

    def client(self, quotas: ClientQuotaManager) -> ClientMeters:
        """Return this client's quota meters, reusing them while the client and the quotas are unchanged."""
        known = self._client
        if (
            known is None
            or known.epoch != quotas.epoch
            or known.client_id != self.client_id
            or known.principal != self.principal
        ):
            known = self._client = ClientMeters(quotas, self.clock, self.principal, self.client_id)
        return known

    def mutations(self, *, strict: bool) -> MutationQuota:
        """Return the controller mutation quota for this request, including the tenant's limit."""
        quotas = self.services.quotas
        if quotas is None:
            of_user = MutationQuota(None, 0, 0, strict=strict)
        else:
            of_user = quotas.mutations(self.quota_identity, self.clock.monotonic_ms(), strict=strict)
        account = self.find_account()
        if account is None:
            return of_user
        return TenantMutationQuota(account, of_user, self.clock.monotonic_ms(), strict=strict)

    def group_limit_problem(self, group_id: str) -> str | None:
        """Count a new group against the tenant's limit, and return an error message if it does not fit.

        Call this for a request that creates its group if the group does not exist.
        """
        account = self.account
        return account.add_group(group_id) if account is not None and self.groups.would_create(group_id) else None

    def leader_of(self, topic: str, topic_id: bytes, index: int) -> tuple[int, int]:
        """Return a partition's committed leader and leader epoch, or (-1, -1) if the partition is unknown.

        The topic is looked up by name, and then by id.
        """
        image = self.services.controller.image
        topic_image = image.topics_by_name.get(topic) or image.topics_by_id.get(topic_id)
        if topic_image is None or not 0 <= index < len(topic_image.partitions):
            return -1, -1
        state = topic_image.partitions[index]
        return state.leader, state.leader_epoch

    def nodes(self, leader: int) -> list[tuple[int, str, int, str | None]]:
        """Return [(id, host, port, rack)] for a broker, or [] if it has no address on this client's listener."""
        address = self.address_of(leader)
        if address is None:
            return []
        broker = self.image.brokers.get(leader)
        return [(leader, *address, self.config.broker_rack or None if broker is None else broker.rack)]

    def address_of(self, broker_id: int) -> tuple[str, int] | None:
        """Return a broker's address for this client's listener. Return None if the broker lacks that listener."""
        if broker_id == self.services.config.node_id:
            return self.advertised_host()
        broker = self.image.brokers.get(broker_id)
        endpoint = None if broker is None else broker.endpoints.get(self.listener_name)
        return None if endpoint is None else (endpoint.host, endpoint.port)

    def live_nodes(self) -> list[tuple[int, str, int, str | None]]:
        """Return the unfenced brokers that this client can reach on its listener.

        If there are none, return only this broker.
        """
        brokers = self.image.brokers
        serving = [node for id in sorted(brokers) if not brokers[id].fenced for node in self.nodes(id)]
        return serving or self.nodes(self.services.config.node_id)

    def not_leader_error(self, topic: str, index: int) -> ErrorCode:
        """Return the error code for a partition that this broker does not lead."""
        known = self.services.replicas.by_name.get(topic)
        exists = known is not None and 0 <= index < len(known)
        return ErrorCode.NOT_LEADER_OR_FOLLOWER if exists else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION

    def advertised_host(self) -> tuple[str, int]:
        """Return this broker's advertised address, or else the address that the client connected to."""
        endpoint = self.services.advertised.get(self.listener_name)
        return self.local_address if endpoint is None else (endpoint.host, endpoint.port)
