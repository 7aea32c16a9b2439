"""When the loop syncs by itself: only for a client that is alone, at a disk that is quick."""

from __future__ import annotations

import pytest

from moldau.core.log.write_path.inline_sync import QUICK_MS, ROUNDS, InlineSyncPolicy


class Client:
    """Sends one request for each round."""

    def __init__(self) -> None:
        self.requests = 100
        self.inline_policy = InlineSyncPolicy(self)
        self.inline_policy.other_nodes = False

    def rounds(self, count: int, took_ms: int = 0, requests: int = 1) -> None:
        for _ in range(count):
            self.requests += requests
            self.inline_policy.ended(took_ms)

    def asks(self) -> bool:
        """Whether the round of its next request would run on the loop."""
        self.requests += 1
        return self.inline_policy.allows_inline


def test_a_lone_client_gets_inline_syncs_after_some_rounds() -> None:
    client = Client()
    client.rounds(ROUNDS)  # what came before the first one is not known
    assert not client.asks()
    client.inline_policy.ended(0)
    assert client.asks()


@pytest.mark.parametrize(("took_ms", "requests"), [(QUICK_MS + 1, 1), (0, 2)], ids=["slow disk", "company"])
def test_a_slow_or_shared_round_restarts_the_count(took_ms: int, requests: int) -> None:
    client = Client()
    client.rounds(ROUNDS + 1)
    client.rounds(1, took_ms, requests)
    client.rounds(ROUNDS - 1)
    assert not client.asks()
    client.inline_policy.ended(0)
    assert client.asks()


def test_a_second_request_prevents_the_inline_sync() -> None:
    client = Client()
    client.rounds(ROUNDS + 1)
    client.asks()
    assert not client.asks()


def test_syncs_are_never_inline_when_there_are_other_nodes() -> None:
    client = Client()
    client.rounds(ROUNDS + 1)
    assert client.inline_policy.allows_inline
    client.inline_policy.other_nodes = True
    assert not client.inline_policy.allows_inline
