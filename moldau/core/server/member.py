"""This node among the nodes of its cluster: who is the active controller, how it is asked, and the listeners at which
this node's own controller is reached.

Never here: what controllers decide (`core.metadata`), and how they agree (`core.quorum`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from moldau.core.base.clock import Clock
from moldau.core.metadata.controller import Controller
from moldau.core.metadata.evidence import Evidence
from moldau.core.metadata.features import METADATA_VERSION, SUPPORTED, hint_to_join, unserved
from moldau.core.metadata.image import EndpointImage
from moldau.core.metadata.leadership import holds_up_others
from moldau.core.net.links import Address, Links
from moldau.core.protocol.messages.broker_registration import BrokerRegistrationRequest, Feature, Listener
from moldau.core.protocol.messages.controller_registration import ControllerRegistrationRequest
from moldau.core.protocol.messages.controller_registration import Feature as ControllerFeature
from moldau.core.protocol.messages.controller_registration import Listener as ControllerListener
from moldau.core.protocol.registry import ListenerKind
from moldau.core.protocol.schema import schema_of
from moldau.core.server.authorizing.deciding import guard_where_asked
from moldau.core.server.cluster_config import advertised_controllers, controller_listener, inter_broker_listener
from moldau.core.server.config import BROKER, CONTROLLER, protocol_number
from moldau.core.server.connections import Connections
from moldau.core.server.context import Context
from moldau.core.server.controller_channel import Channel, Controllers, Here
from moldau.core.server.controller_introduction import ControllerIntroduction
from moldau.core.server.life_cycle import LifeCycle
from moldau.core.server.quotas import ClientQuotas
from moldau.core.server.registry import Table

if TYPE_CHECKING:
    from moldau.core.base.workers import Worker
    from moldau.core.metadata.brokers import Registration
    from moldau.core.server.configs import Configs
    from moldau.core.server.peer import Services

log = logging.getLogger("moldau.server")


class Member:
    """See the module. `life` is the standing of this node's broker."""

    def __init__(
        self, configs: Configs, clock: Clock, loop: asyncio.AbstractEventLoop, links: Links, controller: Controller
    ) -> None:
        self._configs = configs
        self._clock = clock
        self._loop = loop
        self._links = links
        self._controller = controller
        self._listener = controller_listener(configs.broker)
        self._ctx: Context | None = None
        self.table = Table(ListenerKind.CONTROLLER)
        self.services: Services | None = None  # of the controllers' listeners
        self.life = LifeCycle(
            configs.broker.node_id,
            self.channel("heartbeat"),
            self._later,
            lambda: controller.image.offset,
            configs.cluster.heartbeat_interval_ms,
            self._is_alone,
        )
        self.life.on_epoch = self._registered
        self.life.hint = lambda: hint_to_join(controller.image)
        self.life.replaced = self._is_replaced
        self.life.forgotten = self._is_forgotten
        self.life.predecessor = self._predecessor
        self._incarnation_id = b""  # of this node's broker, once it is introduced
        self._directories: frozenset[bytes] = frozenset()  # the same
        self._said_why = False  # it gets no vote
        controller.quorum.may_join = self._may_vote

    def channel(self, purpose: str) -> Channel:
        """A way to the active controller. Requests of one purpose are answered in order."""
        return Channel(Controllers(self._active, self._handle), self._links, self._clock, self._later, purpose)

    def _later(self, ms: int, call: Callable[[], None]) -> None:
        if ms > 0:
            self._loop.call_later(ms / 1000, call)
        else:
            self._loop.call_soon(call)

    def _is_alone(self) -> bool:
        me = self._configs.broker.node_id
        return self._controller.quorum.voters.ids == (me,) and not self._controller.image.brokers.keys() - {me}

    def _is_replaced(self) -> bool:
        known = self._controller.image.brokers.get(self._configs.broker.node_id)
        return known is not None and (known.incarnation_id != self._incarnation_id or known.epoch > self.life.epoch)

    def _is_forgotten(self) -> bool:
        """Whether an operator had this broker unregistered. Its registration may not have come here yet."""
        image = self._controller.image
        return image.offset >= self.life.epoch >= 0 and self._configs.broker.node_id not in image.brokers

    def _predecessor(self) -> int:
        """The epoch in which an ended process of this broker counts as in sync beside others, or -1.

        It has ended if it had a directory of this one: only one process at a time can lock that.
        """
        image = self._controller.image
        known = image.brokers.get(self._configs.broker.node_id)
        if known is None or known.fenced or known.incarnation_id == self._incarnation_id:
            return -1
        ended = not self._directories.isdisjoint(known.directories)
        return known.epoch if ended and holds_up_others(image, known.id) else -1

    def _may_vote(self) -> bool:
        """Whether the cluster takes this node as it is: its features are served here, and its broker is registered."""
        levels = self._controller.image.features
        if unserved(levels):
            if not self._said_why:
                log.warning("this controller gets no vote%s", hint_to_join(self._controller.image))
            self._said_why = True
            return False
        registered = self.life.epoch >= 0 or BROKER not in self._configs.broker.process_roles
        return registered and METADATA_VERSION in levels

    def _registered(self, epoch: int) -> None:
        self._controller.broker_id, self._controller.broker_epoch = self._configs.broker.node_id, epoch

    # -- the active controller

    @property
    def knows_controller(self) -> bool:
        """Whether some node is known to be the active controller."""
        return self._active() is not None

    @property
    def other_controller(self) -> Address | None:
        """Where the active controller is, if it is another node."""
        active = self._active()
        return active if isinstance(active, Address) else None

    def _active(self) -> Address | Here | None:
        if self._controller.writer.active:
            return None if self._ctx is None else Here.HERE  # it leads before the node can answer itself
        found = self._controller.quorum.leadership.at(self._listener)
        return (
            None if found is None or found[0] == self._configs.broker.node_id else Address(*found[1:], self._listener)
        )

    def _handle(self, request: Any) -> Any:
        """Have a request of this very node decided here. Nobody needs a right to ask oneself."""
        key = schema_of(type(request)).key
        return self.table.own_handler(key)(self._ctx, request, self.table.apis[key].max_version)

    def watch_brokers(self) -> None:
        """Have this node's controller look after brokers that fall silent."""
        config, membership = self._configs.broker, self._controller.membership
        listener = inter_broker_listener(config, self._configs.cluster)
        known = [*config.advertised_endpoints(), *config.endpoints(), *advertised_controllers(config)]
        host = next((each.host for each in known if each.name == listener), known[0].host)
        membership.own_id = config.node_id
        membership.defer = self._loop.call_soon
        membership.evidence = Evidence(self._links, listener, host or "localhost", membership.fence)

    def introduce_controller(self, incarnation_id: bytes) -> None:
        """Have this node's controller register with the active one, where there are others."""
        config = self._configs.broker
        if CONTROLLER not in config.process_roles:
            return
        request = ControllerRegistrationRequest(
            config.node_id,
            incarnation_id,
            listeners=[
                ControllerListener(each.name, each.host, each.port, protocol_number(config.protocol(each.name)))
                for each in advertised_controllers(config)
            ],
            features=[ControllerFeature(name, *levels) for name, levels in SUPPORTED.items()],
        )
        introduction = ControllerIntroduction(request, self.channel("introduction"), self._later, self._is_alone)
        self._controller.on_image.append(introduction.image_changed)

    def answer_itself(self, services: Services) -> None:
        """From now on requests of this node to its own controller are answered, also where no other node reaches it.

        Nodes are not held back by the quotas of clients.
        """
        guard_where_asked(self._configs.broker, self.table)
        self.services = replace(services, apis=self.table.apis, quotas=None, of_clients=services)
        self._ctx = Context(self.services, self._listener, "localhost", ("localhost", 0))

    # -- the controllers' listeners

    def serve(self, cold_reads: Worker) -> Connections:
        """What the controllers' listeners share."""
        assert self.services is not None
        return Connections(self.services, self.table, cold_reads, ClientQuotas(self._configs.quotas))

    # -- the broker

    def introduce(self, registration: Registration, cluster_id: str, previous_epoch: int) -> BrokerRegistrationRequest:
        """The message by which this node's broker registers. `previous_epoch`: of an orderly stop, or -1."""
        self._incarnation_id = registration.incarnation_id
        self._directories = frozenset(registration.directories)
        return BrokerRegistrationRequest(
            broker_id=registration.broker_id,
            cluster_id=cluster_id,
            incarnation_id=registration.incarnation_id,
            listeners=[_listener(endpoint) for endpoint in registration.endpoints],
            features=[Feature(name, *levels) for name, levels in registration.features.items()],
            rack=registration.rack,
            log_dirs=sorted(registration.directories),
            previous_broker_epoch=previous_epoch,
        )


def _listener(endpoint: EndpointImage) -> Listener:
    return Listener(endpoint.name, endpoint.host, endpoint.port, endpoint.security_protocol)
