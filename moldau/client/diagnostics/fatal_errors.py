"""Extracts a confluent-kafka producer's fatal error, such as being fenced, from the SystemError around it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from confluent_kafka import KafkaError, KafkaException


@contextmanager
def unwrap_fatal_errors() -> Iterator[None]:
    """Raise a producer's fatal KafkaException instead of the SystemError that wraps it.

    Python adds the SystemError when confluent-kafka runs a callback while the fatal error is pending. The callback can
    also clear the fatal error, which leaves no detail.
    """
    try:
        yield
    except SystemError as error:
        cause: BaseException | None = error
        while isinstance(cause, SystemError):
            cause = cause.__cause__ or cause.__context__
        if isinstance(cause, KafkaException):
            raise cause from None
        if "without setting an exception" in str(error):
            fatal = KafkaError(KafkaError._FATAL, "the producer has had a fatal error", fatal=True)
            raise KafkaException(fatal) from error
        raise
