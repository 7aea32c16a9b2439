"""The cache of downloads: its bound, what it evicts, and how long it remembers a failure."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.log.remote.download_cache import (
    DAMAGED_RETRY_MS,
    OUTAGE_SHOWN_MS,
    PROTECTED_MS,
    RETRY_MS,
    DownloadCache,
    NotCached,
)
from moldau.core.log.remote.object_store import DamagedObject, RemoteError
from tests.support.manual_clock import ManualClock


class CachedDownloads:
    """A cache of 10 bytes. A key is also its value, and its length is its size."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.evicted: list[str] = []
        self.running: dict[str, Callable[[str | None, BaseException | None], None]] = {}
        self.cache = DownloadCache[str](self.clock, 10, len, self.evicted.append)

    def get(self, key: str) -> str | None:
        try:
            return self.cache.get(key, len(key), partial(self.running.__setitem__, key))
        except NotCached:
            return None

    def load(self, *keys: str) -> None:
        for key in keys:
            assert self.get(key) is None
            self.running.pop(key)(key, None)

    def fail(self, key: str, failure: Exception) -> ErrorCode:
        assert self.get(key) is None
        self.running.pop(key)(None, failure)
        with pytest.raises(KafkaError) as raised:
            self.get(key)
        return raised.value.code


@pytest.fixture
def downloads() -> CachedDownloads:
    return CachedDownloads()


def test_readers_of_one_key_share_one_download(downloads: CachedDownloads) -> None:
    downloads.get("aaaa")
    done = downloads.running.pop("aaaa")
    assert (downloads.get("aaaa"), downloads.running) == (None, {})
    done("aaaa", None)
    assert downloads.get("aaaa") == "aaaa"


def test_running_downloads_count_for_the_bound_and_are_never_evicted(downloads: CachedDownloads) -> None:
    for key in ("aaaa", "bbbb", "cccc"):
        downloads.get(key)
        downloads.clock.advance(10 * PROTECTED_MS)
    assert (list(downloads.running), downloads.cache.bytes_used) == (["aaaa", "bbbb"], 8)


def test_the_least_recently_used_value_is_evicted_once_it_is_unprotected(downloads: CachedDownloads) -> None:
    downloads.load("aaaa", "bbbb")
    downloads.get("aaaa")
    downloads.clock.advance(PROTECTED_MS - 1)
    assert (downloads.get("cccc"), downloads.running) == (None, {})
    downloads.clock.advance(1)
    downloads.load("cccc")
    assert (downloads.evicted, downloads.cache.bytes_used) == (["bbbb"], 8)


def test_a_finished_value_makes_room_at_once(downloads: CachedDownloads) -> None:
    downloads.load("aaaa", "bbbb")
    downloads.cache.unprotect("bbbb")
    downloads.load("cccc")
    assert downloads.evicted == ["bbbb"]


def test_nothing_is_evicted_if_that_would_not_make_enough_room(downloads: CachedDownloads) -> None:
    downloads.load("aa", "bbbbbbb")
    downloads.cache.unprotect("aa")
    assert (downloads.get("cccc"), downloads.running, downloads.evicted) == (None, {}, [])


def test_a_value_that_is_larger_than_the_cache_is_its_only_one(downloads: CachedDownloads) -> None:
    downloads.load("a")
    downloads.clock.advance(PROTECTED_MS)
    downloads.load("b" * 25)
    assert (downloads.get("c"), downloads.running, downloads.evicted) == (None, {}, ["a"])


def test_the_real_size_replaces_the_estimate(downloads: CachedDownloads) -> None:
    assert downloads.cache.prefetch("key", 9, lambda done: done("ab", None))
    assert downloads.cache.bytes_used == 2


def test_a_download_that_arrives_after_clear_is_freed(downloads: CachedDownloads) -> None:
    downloads.load("aaaa")
    downloads.get("bbbb")
    downloads.cache.clear()
    downloads.running["bbbb"]("bbbb", None)
    assert (downloads.evicted, downloads.cache.bytes_used) == (["aaaa", "bbbb"], 0)


def test_an_outage_is_reported_briefly_and_the_download_is_repeated_after_a_pause(downloads: CachedDownloads) -> None:
    assert downloads.fail("aaaa", RemoteError("down")) is ErrorCode.KAFKA_STORAGE_ERROR
    downloads.clock.advance(OUTAGE_SHOWN_MS + 1)
    assert (downloads.get("aaaa"), downloads.running) == (None, {})
    downloads.clock.advance(RETRY_MS)
    downloads.load("aaaa")
    assert (downloads.get("aaaa"), downloads.cache.bytes_used) == ("aaaa", 4)


def test_a_damaged_object_is_reported_until_it_is_downloaded_again(downloads: CachedDownloads) -> None:
    assert downloads.fail("aaaa", DamagedObject("missing")) is ErrorCode.CORRUPT_MESSAGE
    downloads.clock.advance(DAMAGED_RETRY_MS)
    with pytest.raises(KafkaError, match="missing"):
        downloads.get("aaaa")
    downloads.clock.advance(1)
    downloads.load("aaaa")
