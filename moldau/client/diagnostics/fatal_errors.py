"""Recovers the fatal error of a confluent-kafka producer, such as a fence."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from confluent_kafka import KafkaException


@contextmanager
def unwrap_fatal_errors() -> Iterator[None]:
    """If confluent-kafka runs a callback while its fatal error is pending, Python wraps that in a SystemError."""
    try:
        yield
    except SystemError as error:
        cause: BaseException | None = error
        while isinstance(cause, SystemError):
            cause = cause.__cause__ or cause.__context__
        if isinstance(cause, KafkaException):
            raise cause from None
        raise
