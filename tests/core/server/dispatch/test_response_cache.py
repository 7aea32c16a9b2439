"""Encoded answers: how long they hold, and how many are kept."""

from __future__ import annotations

from dataclasses import replace

import pytest

from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.server.dispatch import response_cache
from moldau.core.server.dispatch.response_cache import ResponseCache
from tests.support.metadata.images import created, with_topics

IMAGE = with_topics(NewTopic("t"))


def test_a_cached_response_is_valid_until_topics_or_brokers_change() -> None:
    cache = ResponseCache()
    assert cache.get(IMAGE, None, "q") is None
    cache.put("q", b"answer", popular=False)
    assert cache.get(IMAGE, None, "q") == b"answer"
    assert cache.get(replace(IMAGE, offset=99, next_producer_id=1000), None, "q") == b"answer"
    assert cache.get(IMAGE, None, "other") is None
    changed, _ = created(IMAGE, NewTopic("u"))
    assert cache.get(changed, None, "q") is None
    assert len(cache) == 0
    cache.put("q", b"new", popular=False)
    assert cache.get(changed, None, "q") == b"new"
    assert cache.get(replace(changed, brokers=dict(changed.brokers)), None, "q") is None


def test_unpopular_responses_cannot_fill_the_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    cache = ResponseCache()
    cache.get(IMAGE, None, 0)
    monkeypatch.setattr(response_cache, "ENTRIES_MAX", 3)
    for number in range(3):
        cache.put(number, b"12345", popular=False)
    assert len(cache) == 3
    cache.put(3, b"12345", popular=False)
    assert (len(cache), cache.get(IMAGE, None, 3), cache.get(IMAGE, None, 0)) == (1, b"12345", None)
    monkeypatch.setattr(response_cache, "BYTES_MAX", 12)
    cache.put(4, b"12345", popular=False)
    cache.put(5, b"123", popular=False)
    assert len(cache) == 1
    monkeypatch.setattr(response_cache, "ENTRY_BYTES_MAX", 4)
    cache.put(6, b"12345", popular=False)
    assert cache.get(IMAGE, None, 6) is None
    cache.put(6, b"12345", popular=True)
    assert cache.get(IMAGE, None, 6) == b"12345"


def test_a_change_of_acls_empties_the_cache() -> None:
    cache = ResponseCache()
    before = object()
    after = object()
    assert cache.get(IMAGE, before, "q") is None
    cache.put("q", b"answer", popular=True)
    cache.share("mine", b"answer")
    assert (cache.get(IMAGE, before, "mine"), len(cache)) == (b"answer", 2)
    assert cache.get(IMAGE, after, "mine") is None
    assert len(cache) == 0
