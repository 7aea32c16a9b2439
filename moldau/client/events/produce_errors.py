"""The error of a Produce response, with the record that caused it."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.messages.produce import PartitionProduceResponse


class ProduceError(KafkaError):
    """The broker has rejected a batch, for example because it exceeds the topic's `max.message.bytes`.

    Args:
        code: Kafka's error code.
        message: The broker's description of the error.

    Attributes:
        record: The index in the batch of the first record that was rejected, or 0 if the broker named none.
    """

    record = 0


def produce_error(response: PartitionProduceResponse) -> ProduceError:
    error = ProduceError(ErrorCode(response.error_code), response.error_message)
    if response.record_errors:
        error.record = response.record_errors[0].batch_index
    return error
