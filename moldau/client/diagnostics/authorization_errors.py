"""Adds the missing permission to librdkafka's authorization errors, in the syntax of `moldau acl create`.

For example: "Broker: Topic authorization failed: requires describe on topic orders".
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from confluent_kafka import KafkaError, KafkaException

from moldau.core.base.errors import ErrorCode

TOPIC = "topic"
GROUP = "group"
TRANSACTIONAL_ID = "transactional-id"
CLUSTER = "cluster"
_CODES = {
    TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    CLUSTER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
}


def authorization_error(error: KafkaError | None, operation: str, kind: str, name: str = "") -> KafkaException | None:
    """Return an exception that names the missing permission.

    Return None if `error` is not an authorization failure for the resource type `kind`.
    """
    if error is None:
        return None
    text = error.str() or error.name()
    # Check the text too. A transactional producer's fatal error has a librdkafka code, and mentions the broker's code
    # only in its text.
    if error.code() != _CODES[kind] and _CODES[kind].name not in text:
        return None
    return KafkaException(
        KafkaError(error.code(), f"{text.rstrip('.')}: requires {operation} on {' '.join(filter(None, (kind, name)))}")
    )


@contextmanager
def explain_authorization(operation: str, kind: str, name: str = "") -> Iterator[None]:
    """Add the missing permission to authorization errors raised inside the `with` block.

    Only errors for the resource type `kind` are changed.
    """
    try:
        yield
    except KafkaException as error:
        inner = error.args[0]
        named = authorization_error(inner, operation, kind, name) if isinstance(inner, KafkaError) else None
        if named is None:
            raise
        raise named from None
