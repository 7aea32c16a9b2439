"""AlterPartitionReassignments on the wire."""

from __future__ import annotations

from moldau.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignableTopic,
)
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_topic


def test_every_partition_is_answered(wire: Wire) -> None:
    topic = new_topic(wire, 2).name
    asked = [ReassignablePartition(0, [1]), ReassignablePartition(1, None), ReassignablePartition(5, [1])]
    for timeout_ms, codes in ((30_000, [0, 85, 3]), (0, [7, 7, 7])):
        request = AlterPartitionReassignmentsRequest(timeout_ms, topics=[ReassignableTopic(topic, asked)])
        answer = wire.call(request, AlterPartitionReassignmentsResponse, 1)
        (told,) = answer.responses
        assert (told.name, [part.error_code for part in told.partitions]) == (topic, codes)
