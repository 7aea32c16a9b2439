"""AddPartitionsToTxn v0-5: registers the partitions that a transaction is about to write to.

In v0-3, a client sends one transaction. Either all its partitions are added, or none: if one does not exist, the others
get OPERATION_NOT_ATTEMPTED. From v2, PRODUCER_FENCED replaces INVALID_PRODUCER_EPOCH. In v4-5, a broker sends several
transactions, and may ask only to verify that the partitions were already added.

Deviations: a broker may send a topic's id in a tagged field. If the topic has a different id on this broker, its
partitions get UNKNOWN_TOPIC_OR_PARTITION, which producers retry.
"""

from __future__ import annotations

from functools import partial

from moldau.core.base.errors import ErrorCode
from moldau.core.base.ids import ZERO_UUID
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import gather_pending, map_pending
from moldau.core.coordinators.transaction.state_machine import TV1, TV2, ProducerIdAndEpoch, TopicPartition
from moldau.core.metadata.topics.topic_names import INTERNAL_TOPICS
from moldau.core.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTopicResult,
    AddPartitionsToTxnTransaction,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import to_response
from moldau.core.server.handlers.common.transactions import error_for_client

SEVERAL_SINCE = 4
FENCED_SINCE = 2

Errors = dict[TopicPartition, ErrorCode]


@handles(AddPartitionsToTxnRequest)
def add_partitions_to_txn(
    ctx: RequestContext, request: AddPartitionsToTxnRequest, version: int
) -> AddPartitionsToTxnResponse | Pending[AddPartitionsToTxnResponse]:
    if version >= SEVERAL_SINCE:
        results = gather_pending([_result(ctx, transaction, version) for transaction in request.transactions])
        return map_pending(results, lambda all_of_them: AddPartitionsToTxnResponse(results_by_transaction=all_of_them))
    transaction = AddPartitionsToTxnTransaction(
        request.v3_and_below_transactional_id,
        request.v3_and_below_producer_id,
        request.v3_and_below_producer_epoch,
        topics=request.v3_and_below_topics,
    )
    return map_pending(
        _result(ctx, transaction, version),
        lambda result: AddPartitionsToTxnResponse(results_by_topic_v3_and_below=result.topic_results),
    )


def _result(
    ctx: RequestContext, asked: AddPartitionsToTxnTransaction, version: int
) -> AddPartitionsToTxnResult | Pending[AddPartitionsToTxnResult]:
    """Add or verify the partitions of one transaction. If any partition is invalid, none is added."""
    partitions = frozenset([(topic.name, index) for topic in asked.topics for index in topic.partitions])
    respond = partial(_respond, asked)
    problems = _problems(ctx, asked.topics, of_client=version < SEVERAL_SINCE)
    if any(problems.values()):
        return respond({key: problems.get(key) or ErrorCode.OPERATION_NOT_ATTEMPTED for key in partitions})

    def refused(error: ErrorCode) -> AddPartitionsToTxnResult:
        return respond(dict.fromkeys(partitions, error_for_client(error, knows_fenced=version >= FENCED_SINCE)))

    caller = ProducerIdAndEpoch(asked.producer_id, asked.producer_epoch)
    transactions = ctx.services.transactions
    protocol = TV2 if version >= SEVERAL_SINCE else TV1
    if asked.verify_only:
        return to_response(transactions.verify(asked.transactional_id, caller, partitions), respond, refused)
    return map_pending(transactions.add(asked.transactional_id, caller, partitions, protocol), refused)


def _problems(ctx: RequestContext, topics: list[AddPartitionsToTxnTopic], *, of_client: bool) -> Errors:
    """Return an error code for each partition of the topics that have an invalid partition."""
    problems: Errors = {}
    for topic in topics:
        problem = partial(problem_of, ctx, topic_id=topic.topic_id, of_client=of_client)
        indexes = topic.partitions
        # A topic's partitions have no gaps, so all are valid if the lowest and the highest are.
        if indexes and (problem((topic.name, min(indexes))) or problem((topic.name, max(indexes)))):
            problems |= {(topic.name, index): problem((topic.name, index)) for index in indexes}
    return problems


def problem_of(
    ctx: RequestContext, partition: TopicPartition, topic_id: bytes = ZERO_UUID, *, of_client: bool
) -> ErrorCode:
    """Return NONE if a partition can be added to transactions. Otherwise return the error code."""
    name, index = partition
    if of_client and name in INTERNAL_TOPICS:
        return ErrorCode.TOPIC_AUTHORIZATION_FAILED  # clients must use AddOffsetsToTxn for the offsets topic
    topic = ctx.image.topics_by_name.get(name)
    exists = topic is not None and topic_id in (topic.id, ZERO_UUID) and 0 <= index < len(topic.partitions)
    return ErrorCode.NONE if exists else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def _respond(asked: AddPartitionsToTxnTransaction, errors: Errors) -> AddPartitionsToTxnResult:
    return AddPartitionsToTxnResult(asked.transactional_id, [_topic(topic, errors) for topic in asked.topics])


def _topic(topic: AddPartitionsToTxnTopic, errors: Errors) -> AddPartitionsToTxnTopicResult:
    return AddPartitionsToTxnTopicResult(
        topic.name,
        [AddPartitionsToTxnPartitionResult(index, errors[topic.name, index]) for index in topic.partitions],
    )
