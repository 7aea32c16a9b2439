"""AssignReplicasToDirs v0: a broker reports the log directory of each replica.

Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.pending import Pending
from moldau.core.protocol.messages.assign_replicas_to_dirs import (
    AssignReplicasToDirsRequest,
    AssignReplicasToDirsResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(AssignReplicasToDirsRequest)
def assign_replicas_to_dirs(
    ctx: RequestContext, request: AssignReplicasToDirsRequest, version: int
) -> Pending[AssignReplicasToDirsResponse]:
    return ctx.controller.membership.assign_replicas(request)
