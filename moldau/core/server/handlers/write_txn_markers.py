"""WriteTxnMarkers v1-2: writes commit or abort markers to this broker's partitions.

Transaction coordinators send this request. `kafka-transactions abort` also sends it, to end a hanging transaction. v2
adds the transaction version. Under KIP-890, a marker must have a newer epoch than its transaction.

Deviations: a coordinator may send a topic's id in a tagged field. If the topic has a different id on this broker, its
partitions get NOT_LEADER_OR_FOLLOWER.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import gather_pending, map_pending
from moldau.core.coordinators.transaction.markers import TxnMarker
from moldau.core.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(WriteTxnMarkersRequest)
def write_txn_markers(
    ctx: RequestContext, request: WriteTxnMarkersRequest, version: int
) -> WriteTxnMarkersResponse | Pending[WriteTxnMarkersResponse]:
    write = ctx.services.marker_writer.write_local
    written: list[ErrorCode | Pending[ErrorCode]] = []
    for asked in request.markers:
        marker = TxnMarker(
            asked.producer_id,
            asked.producer_epoch,
            asked.transaction_result,
            asked.coordinator_epoch,
            asked.transaction_version,
        )
        for topic in asked.topics:
            written += [write((topic.name, index), marker, topic.topic_id) for index in topic.partition_indexes]
    return map_pending(gather_pending(written), partial(markers_response, request.markers))


def markers_response(markers: list[WritableTxnMarker], errors: Iterable[ErrorCode]) -> WriteTxnMarkersResponse:
    """Build the response from one error code per partition, merging the results of each producer.

    If a producer had several results, Apache Kafka's coordinator would read only the last and wait forever.
    """
    producers: dict[int, dict[str, dict[int, ErrorCode]]] = {}
    error = iter(errors)
    for asked in markers:
        topics = producers.setdefault(asked.producer_id, {})
        for topic in asked.topics:
            topics.setdefault(topic.name, {}).update((index, next(error)) for index in topic.partition_indexes)
    results = {producer_id: WritableTxnMarkerResult(producer_id) for producer_id in producers}
    for producer_id, topics in producers.items():
        for name, partitions in topics.items():
            parts = [WritableTxnMarkerPartitionResult(index, code) for index, code in partitions.items()]
            results[producer_id].topics.append(WritableTxnMarkerTopicResult(name, parts))
    return WriteTxnMarkersResponse(markers=list(results.values()))
