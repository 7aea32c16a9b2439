"""Errors that do not matter where nothing is committed."""

from __future__ import annotations

import pytest
from confluent_kafka import KafkaError

from moldau.cli.common.consumer_errors import affects_groupless_consumer


@pytest.mark.parametrize(
    ("code", "matters"),
    [
        (KafkaError.GROUP_AUTHORIZATION_FAILED, False),
        (KafkaError.COORDINATOR_NOT_AVAILABLE, False),
        (KafkaError.TOPIC_AUTHORIZATION_FAILED, True),
        (KafkaError._PARTITION_EOF, True),
    ],
)
def test_group_errors_do_not_affect_a_consumer_without_a_group(code: int, matters: bool) -> None:
    assert affects_groupless_consumer(KafkaError(code)) is matters
