"""BrokerHeartbeat v0-2: keeps a broker's session with the controller alive.

v1: failed log directories. v2: cordoned log directories.

Deviations: when the connection closes, the controller probes whether the broker is down, instead of waiting for its
session to expire.
"""

from __future__ import annotations

from moldau.core.base.pending import Pending
from moldau.core.metadata.brokers.heartbeat_manager import BrokerEpoch
from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest, BrokerHeartbeatResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(BrokerHeartbeatRequest)
def broker_heartbeat(
    ctx: RequestContext, request: BrokerHeartbeatRequest, version: int
) -> Pending[BrokerHeartbeatResponse]:
    membership = ctx.controller.membership
    broker = BrokerEpoch(request.broker_id, request.broker_epoch)
    ctx.on_closed = lambda: membership.connection_lost(broker)
    return membership.heartbeat(request)
