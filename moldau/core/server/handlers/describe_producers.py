"""DescribeProducers v0: lists the active producers of partitions, each with its last batch.

Deviations: none known. For a log directory that was taken over from Apache Kafka, the transaction details may be
incomplete.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.producer_state.state_manager import ProducerStateManager
from moldau.core.metadata.topics.topic_names import topic_name_problem
from moldau.core.protocol.messages.describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    PartitionResponse,
    ProducerState,
    TopicRequest,
    TopicResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.duplicates import limit_duplicates

NOT_HOSTED = "This server does not host this topic-partition."
UNKNOWN = -1


@handles(DescribeProducersRequest)
def describe_producers(
    ctx: RequestContext, request: DescribeProducersRequest, version: int
) -> DescribeProducersResponse:
    limit_duplicates([(topic.name, index) for topic in request.topics for index in topic.partition_indexes])
    return DescribeProducersResponse(topics=[_topic(ctx, topic) for topic in request.topics])


def _topic(ctx: RequestContext, topic: TopicRequest) -> TopicResponse:
    """Return the DescribeProducers result for one topic."""
    refusal = _refusal(ctx, topic.name)
    if refusal is not None:
        parts = [PartitionResponse(index, refusal.code, refusal.message) for index in topic.partition_indexes]
    else:
        parts = [_partition(ctx, topic.name, index) for index in topic.partition_indexes]
    return TopicResponse(topic.name, parts)


def _refusal(ctx: RequestContext, name: str) -> Refusal | None:
    problem = topic_name_problem(name)
    if problem is not None:
        return Refusal(ErrorCode.INVALID_TOPIC_EXCEPTION, problem)
    if name not in ctx.image.topics_by_name:
        return Refusal(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, NOT_HOSTED)
    return None


def _partition(ctx: RequestContext, name: str, index: int) -> PartitionResponse:
    """Return the DescribeProducers result for one partition."""
    partition = ctx.replicas.replica(name, index)
    if partition is None:
        return PartitionResponse(index, ctx.not_leader_error(name, index))
    return PartitionResponse(index, active_producers=_producers(partition.log.producers))


def _producers(states: ProducerStateManager) -> list[ProducerState]:
    """Describe a partition's producers from their last batches and their transaction state."""
    producers: dict[int, ProducerState] = {}
    for producer_id, epoch, _ in states.newest():
        state = states.state(producer_id)
        _, last, _, timestamp = state[1][-1] if state is not None else (UNKNOWN,) * 4
        producers[producer_id] = ProducerState(producer_id, epoch, last, timestamp, UNKNOWN)
    for producer_id, known in states.transactions.items():
        if producer_id not in producers:
            producers[producer_id] = ProducerState(producer_id, known.epoch, UNKNOWN, known.timestamp)
        producer = producers[producer_id]
        producer.coordinator_epoch = known.coordinator_epoch
        producer.current_txn_start_offset = max(known.first_offset, UNKNOWN)
        if known.first_offset < 0:
            # The transaction marker may be newer than the producer's last batch.
            producer.last_timestamp = max(producer.last_timestamp, known.timestamp)
    return list(producers.values())
