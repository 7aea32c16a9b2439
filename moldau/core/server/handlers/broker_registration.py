"""BrokerRegistration v0-4: a broker joins the cluster.

v1: brokers that migrate from ZooKeeper, which are rejected. v2: log directories. v3: the epoch before a clean shutdown.
v4: features whose lowest level is 0.
Deviations: a restarted broker that has a log directory of its previous process is registered at once, without waiting
for the old session to expire.
"""

from __future__ import annotations

from moldau.core.base.pending import Pending
from moldau.core.protocol.messages.broker_registration import BrokerRegistrationRequest, BrokerRegistrationResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(BrokerRegistrationRequest)
def broker_registration(
    ctx: RequestContext, request: BrokerRegistrationRequest, version: int
) -> Pending[BrokerRegistrationResponse]:
    return ctx.controller.membership.register_broker(request)
