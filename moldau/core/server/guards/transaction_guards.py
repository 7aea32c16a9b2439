"""ACL guards for the transaction APIs."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import repeat
from typing import Any

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.coordinators.pending_results import map_pending
from moldau.core.protocol.messages.add_offsets_to_txn import AddOffsetsToTxnRequest
from moldau.core.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopicResult,
)
from moldau.core.protocol.messages.describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    TransactionState,
)
from moldau.core.protocol.messages.end_txn import EndTxnRequest
from moldau.core.protocol.messages.list_transactions import ListTransactionsResponse
from moldau.core.protocol.messages.txn_offset_commit import TxnOffsetCommitRequest, TxnOffsetCommitResponse
from moldau.core.server.authorization.access_check import AccessCheck
from moldau.core.server.dispatch.api_registry import Handler
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.guards.denied_topics import add_denied_topics
from moldau.core.server.guards.topic_guards import serve_allowed_topics
from moldau.core.server.handlers.add_partitions_to_txn import SEVERAL_SINCE, problem_of
from moldau.core.server.handlers.write_txn_markers import markers_response
from moldau.security.acl import AclOperation, AclResourceType

DENIED = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED


def _may(ask: AccessCheck, operation: AclOperation, name: str) -> bool:
    """Return whether the client may perform the operation on the transactional id `name`."""
    return ask.may(operation, AclResourceType.TRANSACTIONAL_ID, name)


def add_partitions(handler: Handler, ctx: RequestContext, request: AddPartitionsToTxnRequest, version: int) -> Any:
    """Require WRITE on the transactional id and on every topic.

    Only brokers send version 4 and later, which require CLUSTER_ACTION instead.
    """
    ask = AccessCheck(ctx)
    if version >= SEVERAL_SINCE:
        ask.require_cluster(AclOperation.CLUSTER_ACTION)
        return handler(ctx, request, version)
    if not _may(ask, AclOperation.WRITE, request.v3_and_below_transactional_id):
        return _refused(request, lambda _name, _index: DENIED)
    names = {topic.name for topic in request.v3_and_below_topics}
    denied = {name for name in names if not ask.topic(AclOperation.WRITE, name)}
    if not denied:
        return handler(ctx, request, version)

    def error(name: str, index: int) -> ErrorCode:
        if name in denied:
            return ErrorCode.TOPIC_AUTHORIZATION_FAILED
        return problem_of(ctx, (name, index), of_client=True) or ErrorCode.OPERATION_NOT_ATTEMPTED

    return _refused(request, error)


def _refused(request: AddPartitionsToTxnRequest, error: Callable[[str, int], ErrorCode]) -> AddPartitionsToTxnResponse:
    """Build a response in which each partition has the code `error(topic, index)`."""
    results = []
    for topic in request.v3_and_below_topics:
        parts = [AddPartitionsToTxnPartitionResult(index, error(topic.name, index)) for index in topic.partitions]
        results.append(AddPartitionsToTxnTopicResult(topic.name, parts))
    return AddPartitionsToTxnResponse(results_by_topic_v3_and_below=results)


def add_offsets(handler: Handler, ctx: RequestContext, request: AddOffsetsToTxnRequest, version: int) -> Any:
    """Require WRITE on the transactional id and READ on the group."""
    ask = AccessCheck(ctx)
    if not _may(ask, AclOperation.WRITE, request.transactional_id):
        raise KafkaError(DENIED)
    if not ask.group(AclOperation.READ, request.group_id):
        raise KafkaError(ErrorCode.GROUP_AUTHORIZATION_FAILED)
    return handler(ctx, request, version)


def end(handler: Handler, ctx: RequestContext, request: EndTxnRequest, version: int) -> Any:
    """Require WRITE on the transactional id."""
    if not _may(AccessCheck(ctx), AclOperation.WRITE, request.transactional_id):
        raise KafkaError(DENIED)
    return handler(ctx, request, version)


def write_markers(handler: Handler, ctx: RequestContext, request: Any, version: int) -> Any:
    """Require either ALTER on the cluster (for administrators outside tenants) or CLUSTER_ACTION (for brokers)."""
    ask = AccessCheck(ctx)
    if (ctx.tenant is None and ask.cluster(AclOperation.ALTER)) or ask.cluster(AclOperation.CLUSTER_ACTION):
        return handler(ctx, request, version)
    return markers_response(request.markers, repeat(ErrorCode.CLUSTER_AUTHORIZATION_FAILED))


def commit_offsets(handler: Handler, ctx: RequestContext, request: TxnOffsetCommitRequest, version: int) -> Any:
    """Require WRITE on the transactional id, and READ on the group and on each topic."""
    ask = AccessCheck(ctx)
    code = ErrorCode.NONE
    if not _may(ask, AclOperation.WRITE, request.transactional_id):
        code = DENIED
    elif not ask.group(AclOperation.READ, request.group_id):
        code = ErrorCode.GROUP_AUTHORIZATION_FAILED
    if code:
        answer = TxnOffsetCommitResponse()
        add_denied_topics(answer, type(request), request.topics, code)
        return answer
    return serve_allowed_topics(handler, ctx, request, version, partial(ask.topic, AclOperation.READ))


def describe(handler: Handler, ctx: RequestContext, request: DescribeTransactionsRequest, version: int) -> Any:
    """Require DESCRIBE on each transactional id, and omit topics that the client may not describe."""
    ask = AccessCheck(ctx)
    allowed: list[str] = []
    denied: list[str] = []
    for name in request.transactional_ids:
        (allowed if _may(ask, AclOperation.DESCRIBE, name) else denied).append(name)
    request.transactional_ids = allowed

    def add(answer: DescribeTransactionsResponse) -> DescribeTransactionsResponse:
        for state in answer.transaction_states:
            state.topics = [row for row in state.topics if ask.topic(AclOperation.DESCRIBE, row.topic)]
        answer.transaction_states += [TransactionState(DENIED, name) for name in denied]
        return answer

    return map_pending(handler(ctx, request, version), add)


def list_all(handler: Handler, ctx: RequestContext, request: Any, version: int) -> Any:
    """List only the transactional ids that the client may describe."""
    ask = AccessCheck(ctx)

    def narrow(answer: ListTransactionsResponse) -> ListTransactionsResponse:
        rows = answer.transaction_states
        answer.transaction_states = [row for row in rows if _may(ask, AclOperation.DESCRIBE, row.transactional_id)]
        return answer

    return map_pending(handler(ctx, request, version), narrow)
