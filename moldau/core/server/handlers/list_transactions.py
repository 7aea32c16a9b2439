"""ListTransactions v0-2: lists the transactional ids that this broker coordinates, with their states.

v1: only transactions that run for longer than a duration. v2: only ids that a regular expression matches as a whole.
Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.regex.matcher import InvalidPattern, matching_names
from moldau.core.coordinators.transaction.state_machine import TransactionMetadata
from moldau.core.coordinators.transaction.states import TransactionState as State
from moldau.core.protocol.messages.list_transactions import (
    ListTransactionsRequest,
    ListTransactionsResponse,
    TransactionState,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import to_response

STATES = {state.shown: state for state in State}


@handles(ListTransactionsRequest)
def list_transactions(
    ctx: RequestContext, request: ListTransactionsRequest, version: int
) -> ListTransactionsResponse | Pending[ListTransactionsResponse]:
    """List the transactional ids that match all of the request's filters."""
    unknown = [name for name in request.state_filters if name not in STATES]
    states = {STATES[name] for name in request.state_filters if name in STATES}
    producer_ids = frozenset(request.producer_id_filters)
    now_ms = ctx.clock.wall_ms()

    def wanted(known: TransactionMetadata) -> bool:
        """Return whether a transaction matches the request's filters on state, producer id and duration."""
        if request.state_filters and known.state not in states:
            return False
        if producer_ids and known.producer_id not in producer_ids:
            return False
        # An id that never had a transaction has start time -1, so it counts as the longest running.
        return request.duration_filter < 0 or now_ms - known.start_ms > request.duration_filter

    def accepted(by_name: dict[str, TransactionMetadata]) -> ListTransactionsResponse:
        names = frozenset(name for name, known in by_name.items() if wanted(known))
        if request.transactional_id_pattern:
            try:
                names = matching_names(request.transactional_id_pattern, names)
            except InvalidPattern as error:
                return refused(error.code)
        return ListTransactionsResponse(
            unknown_state_filters=unknown,
            transaction_states=[
                TransactionState(name, by_name[name].producer_id, by_name[name].state.shown) for name in sorted(names)
            ],
        )

    def refused(error: ErrorCode) -> ListTransactionsResponse:
        return ListTransactionsResponse(error_code=error)

    return to_response(ctx.services.transactions.list_all(), accepted, refused)
