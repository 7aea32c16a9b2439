"""The services that all connections share, and the identity of one connection's client.

Authentication and auditing need only these; the handlers' context builds on them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import asyncio

    from moldau.core.base.clock import Clock
    from moldau.core.coordinators.coordinator import GroupCoordinator
    from moldau.core.coordinators.transaction.coordinator import TransactionCoordinator
    from moldau.core.metadata.config_view import ConfigView
    from moldau.core.metadata.controller import Controller
    from moldau.core.metadata.image import ClusterImage
    from moldau.core.net.links import ControllerChannel
    from moldau.core.protocol.registry import Api
    from moldau.core.replication.fetch_sessions import FetchSessions
    from moldau.core.replication.replicas import Replicas
    from moldau.core.server.admission import Admissions
    from moldau.core.server.answer_cache import AnswerCache
    from moldau.core.server.config import BrokerConfig, Endpoint
    from moldau.core.server.logins import Logins
    from moldau.core.server.marking import MarkerWriter
    from moldau.core.server.producer_ids import ProducerIds
    from moldau.core.server.quotas import ClientQuotas
    from moldau.core.server.registry import Table
    from moldau.security.acl import Authorizer
    from moldau.security.audit.trail import Trail

ANONYMOUS = "User:ANONYMOUS"  # Kafka's principal for unauthenticated clients


@dataclass(slots=True)
class Services:
    """The broker's components, as handlers see them."""

    config: BrokerConfig
    clock: Clock
    loop: asyncio.AbstractEventLoop
    controller: Controller
    replicas: Replicas
    groups: GroupCoordinator
    transactions: TransactionCoordinator
    config_view: ConfigView
    apis: dict[int, Api]
    advertised: dict[str, Endpoint]
    answer_cache: AnswerCache
    producer_ids: ProducerIds
    admissions: Admissions
    marker_writer: MarkerWriter
    fetch_sessions: FetchSessions
    authorizer: Authorizer | None = None
    audit: Trail | None = None
    trial: Callable[[Mapping[str, str]], str | None] | None = None  # checks new settings against the running broker
    quotas: ClientQuotas | None = None  # None while no client quota is defined
    logins: Logins | None = None  # for SASL listeners
    to_controller: ControllerChannel | None = None  # forwards requests to the active controller
    controller_table: Table | None = None  # the guarded handlers of the controller listeners
    of_clients: Services | None = None  # on controller listeners: the services for forwarded client requests


class Peer:
    """`client_id` is updated for each request, `principal` by authentication."""

    __slots__ = ("client_host", "client_id", "listener_name", "principal", "services")

    def __init__(self, services: Services, listener_name: str, client_host: str) -> None:
        self.services = services
        self.listener_name = listener_name
        self.client_host = client_host
        self.client_id: str | None = None
        self.principal = ANONYMOUS  # as Kafka writes principals: "User:alice"

    @property
    def clock(self) -> Clock:
        return self.services.clock

    @property
    def image(self) -> ClusterImage:
        """The committed metadata."""
        return self.services.controller.image
