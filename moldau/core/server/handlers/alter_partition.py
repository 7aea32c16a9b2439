"""AlterPartition v2-3: a leader asks the controller to change the ISR. v3: includes the broker epochs.

Deviations: a partition that is named twice is rejected the second time.
"""

from __future__ import annotations

from moldau.core.base.pending import Pending
from moldau.core.protocol.messages.alter_partition import AlterPartitionRequest, AlterPartitionResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(AlterPartitionRequest)
def alter_partition(
    ctx: RequestContext, request: AlterPartitionRequest, version: int
) -> Pending[AlterPartitionResponse]:
    return ctx.controller.membership.alter_partition(request, version)
