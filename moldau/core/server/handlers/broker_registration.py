"""BrokerRegistration v0-4: a broker joins the cluster.

v1 can describe a broker that migrates from ZooKeeper, which is rejected. v2 adds the log directories, v3 the broker's
epoch before a clean shutdown, and v4 the features whose lowest level is 0.

Deviations: a restarted broker is registered at once if it uses one of the same log directories as before. Kafka waits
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
