"""AddOffsetsToTxn v0-4: adds a group's partition of `__consumer_offsets` to a transaction.

v2: PRODUCER_FENCED where older versions say INVALID_PRODUCER_EPOCH.
Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.config import OFFSETS_TOPIC
from moldau.core.coordinators.pending_results import map_pending
from moldau.core.coordinators.transaction.state_machine import TV1, ProducerIdAndEpoch
from moldau.core.protocol.messages.add_offsets_to_txn import AddOffsetsToTxnRequest, AddOffsetsToTxnResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.transactions import error_for_client

FENCED_SINCE = 2


@handles(AddOffsetsToTxnRequest)
def add_offsets_to_txn(
    ctx: RequestContext, request: AddOffsetsToTxnRequest, version: int
) -> AddOffsetsToTxnResponse | Pending[AddOffsetsToTxnResponse]:
    def respond(error: ErrorCode) -> AddOffsetsToTxnResponse:
        return AddOffsetsToTxnResponse(error_code=error_for_client(error, knows_fenced=version >= FENCED_SINCE))

    partitions = frozenset({(OFFSETS_TOPIC, ctx.groups.partition_for(request.group_id))})
    caller = ProducerIdAndEpoch(request.producer_id, request.producer_epoch)
    return map_pending(ctx.services.transactions.add(request.transactional_id, caller, partitions, TV1), respond)
