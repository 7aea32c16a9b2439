"""A subscription's commits while its consumer is replaced because of new TLS files."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaError, KafkaException, TopicPartition

from moldau.eventstore.subscriptions.kafka_group import KafkaGroup

OFFSETS = [TopicPartition("accounts", 0, 7)]


def commit(consumer):
    async def call(function):
        return function(consumer)

    consumer.assignment.return_value = consumer.commit.return_value = OFFSETS
    return asyncio.run(KafkaGroup._commit_assigned(SimpleNamespace(_is_renewing=True, _call=call), OFFSETS))


def test_an_outdated_consumer_commits_only_while_it_reaches_the_coordinator():
    consumer = Mock()
    assert commit(consumer) == {0}
    consumer.committed.side_effect = KafkaException(KafkaError(KafkaError._TIMED_OUT))
    with pytest.raises(KafkaException):
        commit(consumer)
    consumer.commit.assert_called_once()  # the second commit would never have returned
