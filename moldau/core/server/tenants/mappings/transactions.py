"""Adds and removes a tenant's name prefix in FindCoordinator and the transaction APIs.

Producer ids are passed on unchanged. A coordinator accepts a producer id only together with its transactional id, and
all other producer state belongs to a partition. Using another tenant's producer id therefore affects only the sender's
own topics.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group.regex.matcher import InvalidPattern, matching_names
from moldau.core.protocol.messages.add_offsets_to_txn import AddOffsetsToTxnRequest
from moldau.core.protocol.messages.add_partitions_to_txn import AddPartitionsToTxnRequest
from moldau.core.protocol.messages.describe_transactions import DescribeTransactionsRequest
from moldau.core.protocol.messages.end_txn import EndTxnRequest
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from moldau.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from moldau.core.protocol.messages.list_transactions import ListTransactionsRequest, ListTransactionsResponse
from moldau.core.protocol.messages.txn_offset_commit import TxnOffsetCommitRequest, TxnOffsetCommitResponse
from moldau.core.server.guards.denied_topics import add_denied_topics
from moldau.core.server.tenants.declarations import Serve, declare, then
from moldau.core.server.tenants.fields import GROUP, changed
from moldau.core.server.tenants.scope import TenantScope


def _reject_empty_id(_scope: TenantScope, request: InitProducerIdRequest, serve: Serve) -> Any:
    """Reject an empty transactional id. The handler cannot, because it sees the id with the tenant's prefix."""
    if request.transactional_id == "":
        return InitProducerIdResponse(error_code=ErrorCode.INVALID_REQUEST, producer_epoch=-1)
    return serve(request)


def _reject_empty_group(_scope: TenantScope, request: TxnOffsetCommitRequest, serve: Serve) -> Any:
    """Reject an empty group id. The handler cannot, because it sees the id with the tenant's prefix."""
    if request.group_id:
        return serve(request)
    answer = TxnOffsetCommitResponse()
    add_denied_topics(answer, TxnOffsetCommitRequest, request.topics, ErrorCode.INVALID_GROUP_ID)
    return answer


def _match_own_ids(scope: TenantScope, request: ListTransactionsRequest, serve: Serve) -> Any:
    """Serve ListTransactions, matching the client's pattern against the ids without the tenant's prefix."""
    pattern = request.transactional_id_pattern
    if not pattern:
        return serve(request)

    def narrow(answer: ListTransactionsResponse) -> ListTransactionsResponse:
        rows = answer.transaction_states
        try:
            names = matching_names(pattern, frozenset(row.transactional_id for row in rows))
        except InvalidPattern as error:
            return ListTransactionsResponse(error_code=error.code)
        return changed(answer, transaction_states=[row for row in rows if row.transactional_id in names])

    return then(scope, serve(changed(request, transactional_id_pattern=None)), narrow)


# A FindCoordinator key is a group id or a transactional id, and both get the same prefix. Keys of share-partitions need
# no mapping, because looking them up requires CLUSTER_ACTION, which no tenant has.
declare(
    FindCoordinatorRequest,
    plain="host",
    request={"key": GROUP, "coordinator_keys": GROUP},
    response={"coordinators.key": GROUP},
)
declare(InitProducerIdRequest, outside=_reject_empty_id)
declare(AddPartitionsToTxnRequest)
declare(AddOffsetsToTxnRequest)
declare(EndTxnRequest)
declare(TxnOffsetCommitRequest, plain="member_id group_instance_id committed_metadata", outside=_reject_empty_group)
declare(DescribeTransactionsRequest, plain="transaction_state")
declare(
    ListTransactionsRequest,
    plain="state_filters unknown_state_filters transaction_state transactional_id_pattern",
    outside=_match_own_ids,
)
