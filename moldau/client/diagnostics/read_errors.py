"""Adds the partition and the cause to librdkafka's errors for unreadable records, such as "Invalid message"."""

from __future__ import annotations

from confluent_kafka import KafkaError, KafkaException, Message

from moldau.client.errors import read_failure


def read_error(error: KafkaError, place: str) -> KafkaException:
    """Return the exception for a failed Fetch or ListOffsets request.

    A storage error keeps its code, and gets `place` and an explanation as its text.
    """
    cause = read_failure(error.code())
    return KafkaException(KafkaError(error.code(), f"{place}: {cause}") if cause else error)


def consumer_error(event: Message) -> KafkaException:
    """Return the exception to raise for a polled message that has an error."""
    error = event.error()
    offset = event.offset()
    assert error is not None
    place = f"{event.topic()}-{event.partition()}"
    return read_error(error, place if offset is None or offset < 0 else f"{place}, offset {offset}")
