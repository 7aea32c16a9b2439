"""Fetches a group's committed offsets in our own codec.

librdkafka's admin client crashes the process if OffsetFetch returns NOT_COORDINATOR, as it does on a new cluster and
while a coordinator moves.
"""

from __future__ import annotations

import time

import confluent_kafka

from moldau.client.config import Connection
from moldau.client.errors import Unreachable, raise_for_error
from moldau.client.groups.group_admin import COORDINATOR_WAIT_S, coordinator_of
from moldau.client.model import PartitionKey
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchResponse

_ONE_GROUP = 7  # the last version of the request for a single group
_RETRIED = (
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_COORDINATOR,
    ErrorCode.UNSTABLE_OFFSET_COMMIT,
)


def fetch_committed(connection: Connection, group: str, *, stable: bool) -> dict[PartitionKey, tuple[int, str]]:
    """Return each offset with its metadata. `stable` waits for open transactions.

    Raises LoginFailed, or KafkaException as the other calls of `Admin` do.
    """
    deadline_s = time.monotonic() + connection.timeout_s
    while True:
        try:
            return _fetch(connection, OffsetFetchRequest(group, None, require_stable=stable))
        except (KafkaError, Unreachable) as error:
            is_retried = isinstance(error, Unreachable) or error.code in _RETRIED
            if not is_retried or time.monotonic() > deadline_s:
                code = error.code if isinstance(error, KafkaError) else confluent_kafka.KafkaError._TIMED_OUT
                raise confluent_kafka.KafkaException(confluent_kafka.KafkaError(code, str(error))) from None
        time.sleep(COORDINATOR_WAIT_S)


def _fetch(connection: Connection, request: OffsetFetchRequest) -> dict[PartitionKey, tuple[int, str]]:
    with BrokerPool(connection) as brokers:
        coordinator, _ = coordinator_of(brokers, request.group_id)
        response = coordinator.ask(request, OffsetFetchResponse, _ONE_GROUP)
    raise_for_error(response.error_code)
    offsets = {}
    for topic in response.topics:
        for partition in topic.partitions:
            raise_for_error(partition.error_code)
            if partition.committed_offset >= 0:
                metadata = (partition.metadata or "").partition("\0")[0]  # confluent-kafka commits a terminating NUL
                offsets[topic.name, partition.partition_index] = (partition.committed_offset, metadata)
    return offsets
