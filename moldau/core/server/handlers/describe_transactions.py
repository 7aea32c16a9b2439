"""DescribeTransactions v0: returns the producer, state and partitions of transactional ids.

Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import gather_pending, map_pending
from moldau.core.coordinators.transaction.state_machine import TransactionMetadata
from moldau.core.protocol.messages.describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    TopicData,
    TransactionState,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import to_response
from moldau.core.server.handlers.common.duplicates import limit_duplicates


@handles(DescribeTransactionsRequest)
def describe_transactions(
    ctx: RequestContext, request: DescribeTransactionsRequest, version: int
) -> DescribeTransactionsResponse | Pending[DescribeTransactionsResponse]:
    limit_duplicates(request.transactional_ids)
    states = gather_pending([_describe(ctx, name) for name in request.transactional_ids])
    return map_pending(states, lambda results: DescribeTransactionsResponse(transaction_states=results))


def _describe(ctx: RequestContext, name: str) -> TransactionState | Pending[TransactionState]:
    def accepted(known: TransactionMetadata) -> TransactionState:
        topics: dict[str, TopicData] = {}
        for topic, index in sorted(known.partitions):
            topics.setdefault(topic, TopicData(topic)).partitions.append(index)
        return TransactionState(
            transactional_id=name,
            transaction_state=known.state.shown,
            transaction_timeout_ms=known.timeout_ms,
            transaction_start_time_ms=known.start_ms,
            producer_id=known.producer_id,
            producer_epoch=known.epoch,
            topics=list(topics.values()),
        )

    def refused(error: ErrorCode) -> TransactionState:
        return TransactionState(error, name)

    return to_response(ctx.services.transactions.describe(name), accepted, refused)
