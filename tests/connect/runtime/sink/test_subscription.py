"""When a sink with `topics.regex` subscribes again."""

from __future__ import annotations

from unittest.mock import Mock

from confluent_kafka import KafkaError, KafkaException

from moldau.connect.runtime.sink.subscription import PatternSubscription


def test_only_a_change_of_the_matching_topics_is_reported_also_after_an_outage() -> None:
    consumer = Mock()
    clock = Mock(return_value=0)
    outage = KafkaException(KafkaError(KafkaError._TRANSPORT))
    consumer.list_topics.side_effect = [Mock(topics=["a"]), Mock(topics=["a", "X"]), outage, Mock(topics=["b", "a"])]
    subscription = PatternSubscription("out", str.islower, 10, clock)
    for now_s, expected in ((0, ["a"]), (9, []), (10, []), (20, []), (30, ["a", "b"])):
        clock.return_value = now_s
        assert subscription.changed_topics(consumer) == expected
