"""Errors in words, with the status that fits."""

from __future__ import annotations

import confluent_kafka
import pytest

from moldau.client.errors import LoginFailed, NotFound, NotListening
from moldau.console.errors import PageError, describe_error
from moldau.core.base.errors import CorruptData, ErrorCode, InvariantBroken, KafkaError


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (PageError("no", 409), 409),
        (NotFound("no"), 404),
        (LoginFailed("no"), 401),
        (NotListening("no"), 503),
        (KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, "no"), 403),
        (KafkaError(ErrorCode.SASL_AUTHENTICATION_FAILED, "no"), 401),
        (KafkaError(ErrorCode.INVALID_CONFIG, "no"), 400),
        (CorruptData("no"), 400),
        (confluent_kafka.KafkaException(confluent_kafka.KafkaError(-195, "no")), 503),
    ],
)
def test_known_errors_map_to_http_statuses(error: Exception, status: int) -> None:
    known = describe_error(error)
    assert known is not None
    assert known[0] == status
    assert "no" in known[1]


def test_programming_errors_have_no_description() -> None:
    assert describe_error(InvariantBroken("x")) is None
    assert describe_error(KeyError("x")) is None
