"""The services that all connections share, and the identity of one connection's client.

Authentication and auditing need only these; the handlers' context builds on them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from moldau.security.tenants.tenant import Tenant, tenant_of_principal

if TYPE_CHECKING:
    import asyncio

    from moldau.core.base.clock import Clock
    from moldau.core.base.executors import Executor
    from moldau.core.config.broker_config import BrokerConfig, ListenerAddress
    from moldau.core.coordinators.group.coordinator import GroupCoordinator
    from moldau.core.coordinators.transaction.coordinator import TransactionCoordinator
    from moldau.core.metadata.configs.config_view import ConfigView
    from moldau.core.metadata.controller.quorum_controller import QuorumController
    from moldau.core.metadata.image.metadata_image import MetadataImage
    from moldau.core.net.node_client import ControllerChannel
    from moldau.core.protocol.api_spec import ApiSpec
    from moldau.core.replication.fetch_sessions import FetchSessionCache
    from moldau.core.replication.replica_manager import ReplicaManager
    from moldau.core.server.authentication.login_services import LoginServices
    from moldau.core.server.dispatch.api_registry import DispatchTable
    from moldau.core.server.dispatch.response_cache import ResponseCache
    from moldau.core.server.quotas.client_quotas import ClientQuotaManager
    from moldau.core.server.tenant_limits.account import TenantAccount
    from moldau.core.server.tenant_limits.limiter import TenantLimiter
    from moldau.core.services.balancer.balancer import Balancer
    from moldau.core.services.balancer.load_reporter import LoadReporter
    from moldau.core.services.mirror.status import MirrorReports
    from moldau.core.services.share.services import ShareServices
    from moldau.core.services.tiering.status import RemoteStatus
    from moldau.core.services.transactions.marker_writer import TxnMarkerWriter
    from moldau.core.services.transactions.partition_verification import PartitionVerifier
    from moldau.core.services.transactions.producer_ids import ProducerIdManager
    from moldau.security.acl import Authorizer
    from moldau.security.audit.event_queue import AuditEventQueue

ANONYMOUS = "User:ANONYMOUS"  # Kafka's principal for unauthenticated clients


@dataclass(slots=True)
class BrokerServices:
    """The broker's components, as handlers see them."""

    config: BrokerConfig
    clock: Clock
    loop: asyncio.AbstractEventLoop
    controller: QuorumController
    replicas: ReplicaManager
    groups: GroupCoordinator
    transactions: TransactionCoordinator
    config_view: ConfigView
    apis: dict[int, ApiSpec]
    advertised: dict[str, ListenerAddress]
    answer_cache: ResponseCache
    producer_ids: ProducerIdManager
    admissions: PartitionVerifier
    marker_writer: TxnMarkerWriter
    fetch_sessions: FetchSessionCache
    cold_reads: Executor
    share: ShareServices
    balancer: Balancer
    load: LoadReporter
    authorizer: Authorizer | None = None
    audit: AuditEventQueue | None = None
    # Takes a client's permitted "read" or "write" of a topic. None unless the audit log has such events.
    audit_access: Callable[[ClientIdentity, str, str], None] | None = None
    trial: Callable[[Mapping[str, str]], str | None] | None = None  # checks new settings against the running broker
    quotas: ClientQuotaManager | None = None  # None while no client quota is defined
    logins: LoginServices | None = None  # for SASL listeners
    to_controller: ControllerChannel | None = None  # forwards requests to the active controller
    # The request handlers of the controller listeners, with their ACL checks.
    controller_table: DispatchTable | None = None
    # Returns the request handlers for a tenant's connection.
    tenant_table: Callable[[Tenant], DispatchTable] | None = None
    tenant_limits: TenantLimiter | None = None  # set when the node is assembled
    remote: RemoteStatus | None = None  # None without tiered storage
    mirrors: MirrorReports | None = None  # set when the node is assembled
    of_clients: BrokerServices | None = None  # on controller listeners: the services for forwarded client requests


class ClientIdentity:
    """Identifies the client of one connection.

    `client_id` is updated for each request, and `principal` at each login.
    """

    __slots__ = ("account", "client_host", "client_id", "listener_name", "principal", "principal_groups", "services")

    def __init__(self, services: BrokerServices, listener_name: str, client_host: str) -> None:
        self.services = services
        self.listener_name = listener_name
        self.client_host = client_host
        self.client_id: str | None = None
        self.account: TenantAccount | None = None  # tracks the limits of this connection's tenant
        self.principal = ANONYMOUS  # as Kafka writes principals: "User:alice"
        self.principal_groups: frozenset[str] = frozenset()  # from an OAuth token: "Group:devs"

    @property
    def clock(self) -> Clock:
        return self.services.clock

    @property
    def tenant(self) -> Tenant | None:
        """The principal's tenant, as of the committed metadata."""
        tenants = self.services.controller.image.tenants
        return tenant_of_principal(tenants, self.principal) if tenants else None

    def find_account(self) -> TenantAccount | None:
        """Look up the account that tracks the limits of the principal's tenant, if it has a tenant.

        Unlike the `account` attribute, this also works during a login and for a forwarded request.
        """
        tenant = self.tenant
        if tenant is None or self.services.tenant_limits is None:
            return None
        return self.services.tenant_limits.account(tenant)

    @property
    def image(self) -> MetadataImage:
        """The committed metadata."""
        return self.services.controller.image
