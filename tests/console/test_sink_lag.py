"""Which topics count for the lag of a sink."""

from __future__ import annotations

from moldau.console.sink_lag import subscribed


def test_topics_by_name_or_by_pattern() -> None:
    topics = ["a", "ab", "b"]
    assert subscribed({"topics": "a, b, gone"}, topics) == ["a", "b"]
    assert subscribed({"topics.regex": "a.+"}, topics) == ["ab"]
    assert subscribed({"topics.regex": "("}, topics) == []
