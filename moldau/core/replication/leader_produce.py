"""Sends a batch that this node has built to a partition that another broker leads."""

from __future__ import annotations

from collections.abc import Callable

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.image.metadata_image import TopicImage
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from moldau.core.replication.peer_brokers import PeerBrokers

TIMEOUT_MS = 5000
ACKS_ALL = -1


def produce_at_leader(
    peers: PeerBrokers | None,
    purpose: str,
    topic: TopicImage,
    index: int,
    batch: bytes,
    finish: Callable[[int, str | None], None],
) -> None:
    """Produce a batch with acks=all, and call `finish` with the error code and message.

    `purpose` names the connection to use. After an error, the batch may still have been appended.
    """

    def responded(outcome: ProduceResponse | RequestFailure) -> None:
        if isinstance(outcome, RequestFailure):
            finish(ErrorCode.NETWORK_EXCEPTION, outcome.value)
        else:
            result = outcome.responses[0].partition_responses[0]
            finish(result.error_code, result.error_message)

    if peers is None:
        finish(ErrorCode.LEADER_NOT_AVAILABLE, None)
        return
    data = TopicProduceData(topic.name, topic.id, [PartitionProduceData(index, batch)])
    request = ProduceRequest(acks=ACKS_ALL, timeout_ms=TIMEOUT_MS, topic_data=[data])
    peers.send(topic.partitions[index].leader, purpose, request, responded, 2 * TIMEOUT_MS)
