"""Values that one login keeps: who waits for a new one, and what stays when there is none."""

from __future__ import annotations

from concurrent.futures import Executor, Future
from typing import Any

import pytest

from moldau.client.connect_rest import ConnectRejected
from moldau.console.auth.cache import RefreshingCache
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.serialization.registry_client import RegistryRejected


class Later(Executor):
    """Runs what was given to it when it is told to."""

    def __init__(self) -> None:
        self.waiting: list[Any] = []

    def submit(self, call: Any, /, *args: Any, **kwargs: Any) -> Future[Any]:
        self.waiting.append(lambda: call(*args, **kwargs))
        return Future()

    def run(self) -> None:
        while self.waiting:
            self.waiting.pop()()


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def test_old_values_are_shown_while_new_ones_come() -> None:
    clock = Clock()
    later = Later()
    numbers = iter(range(10))
    cache = RefreshingCache(later, fresh_s=4, stale_s=30, now=clock)
    assert cache.get("a", lambda: next(numbers)) == (0, 0.0, "")
    clock.now = 3
    assert cache.get("a", lambda: next(numbers)) == (0, 3.0, "")
    assert later.waiting == []
    clock.now = 5
    assert cache.get("a", lambda: next(numbers)) == (0, 5.0, "")
    later.run()
    assert cache.get("a", lambda: next(numbers)) == (1, 0.0, "")
    clock.now = 60  # nobody looked for long: nobody sees what was so long ago
    assert cache.get("a", lambda: next(numbers)) == (2, 0.0, "")
    cache.forget()
    assert cache.get("a", lambda: next(numbers)) == (3, 0.0, "")


def test_the_last_good_value_stays_with_its_problem() -> None:
    clock = Clock()
    cache = RefreshingCache(Later(), now=clock)

    def fail() -> int:
        raise OSError("the cluster is away")

    with pytest.raises(OSError, match="away"):
        cache.get("a", fail)
    assert cache.get("a", lambda: 7).value == 7
    clock.now = 100
    assert cache.get("a", fail) == (7, 100.0, "the cluster is away")


def test_a_load_that_hangs_does_not_block_the_next_callers() -> None:
    clock = Clock()
    later = Later()
    cache = RefreshingCache(later, fresh_s=4, stale_s=12, now=clock)

    def hang() -> int:
        clock.now += 10
        raise OSError("no answer in time")

    for _ in range(3):
        with pytest.raises(OSError, match="in time"):
            cache.get("a", hang)
    assert clock.now == 10
    clock.now = 100
    assert cache.get("a", lambda: 7).value == 7
    clock.now = 200
    assert cache.get("a", hang).problem == "no answer in time"
    assert cache.get("a", hang).age_s == 110
    assert clock.now == 210
    later.run()


def test_a_cached_value_is_not_shown_once_access_is_denied() -> None:
    clock = Clock()
    cache = RefreshingCache(Later(), now=clock)
    assert cache.get("a", lambda: 7).value == 7
    clock.now = 100

    def refuse() -> int:
        raise KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, "no")

    with pytest.raises(KafkaError):
        cache.get("a", refuse)


@pytest.mark.parametrize("denial", [ConnectRejected(403, "not yours"), RegistryRejected(403, 40301, "not yours")])
def test_a_value_is_dropped_when_a_worker_or_registry_denies_it(denial: Exception) -> None:
    clock = Clock()
    cache = RefreshingCache(Later(), now=clock)

    def denied() -> int:
        raise denial

    cache.get("a", lambda: 1)
    clock.now = 60
    with pytest.raises(type(denial)):
        cache.get("a", denied)
    assert cache.known("a") is None
