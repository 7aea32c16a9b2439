"""The queue of a listener under failing commits."""

from __future__ import annotations

import random
from functools import partial

import pytest

from moldau.connect.listeners.queue import ReceiveQueue
from moldau.connect.records import Position


@pytest.mark.essential
@pytest.mark.parametrize("seed", range(10))
def test_every_item_is_stored_once_and_acknowledged_only_then(seed: int) -> None:
    rng = random.Random(seed)
    queue = ReceiveQueue(1 << 20)
    sent: list[bytes] = []
    topic: list[bytes] = []
    transaction: list[bytes] = []
    acknowledged: list[int] = []
    stored: Position | None = {"epoch": "of an earlier process", "sequence": 10**9}
    position = stored
    entries = 0

    def acknowledge(end: int) -> None:
        assert len(topic) >= end
        acknowledged.append(end)

    for step in range(10_000):
        if step < 60 and queue.has_room:
            items = [b"%d" % each for each in range(len(sent), len(sent) + rng.choice([1, 3, 4500]))]
            sent = sent + items
            entries = entries + 1
            queue.put(items, "sender", partial(acknowledge, len(sent)))
        if (taken := queue.take(0)) is not None:
            transaction = [*transaction, *taken.items]
            position = taken.position
        outcome = rng.choice(["open", "committed", "aborted", "committed without a response"])
        if outcome.startswith("committed"):
            topic = topic + transaction
            transaction = []
            stored = position
        if outcome == "committed":
            queue.commit(stored)
        elif outcome != "open":
            transaction = []
            position = stored
            queue.rewind(stored)
        if step >= 60 and not queue.size:
            break
    assert topic == sent
    assert len(set(acknowledged)) == len(acknowledged) == entries


def test_a_withdrawn_entry_is_not_taken_again() -> None:
    queue = ReceiveQueue(1 << 20)
    first = queue.put([b"a"], "x")
    _ = queue.put([b"b"], "x")
    queue.take(0)
    assert queue.withdraw(first)
    queue.rewind(None)
    taken = queue.take(0)
    assert taken is not None
    assert (taken.items, queue.take(0)) == ([b"b"], None)
    queue.commit(taken.position)
    assert queue.size == 0


def test_a_waiting_entry_can_be_withdrawn_but_a_committed_one_cannot() -> None:
    queue = ReceiveQueue(1 << 20)
    waiting = queue.put([b"a"], "x")
    stored = queue.put([b"b"], "x")
    assert queue.withdraw(waiting)
    taken = queue.take(0)
    assert taken is not None
    assert taken.items == [b"b"]
    queue.commit(taken.position)
    assert (queue.withdraw(stored), queue.size) == (False, 0)


def test_the_queue_asks_for_a_commit_only_for_a_waiting_sender_or_for_room() -> None:
    for items, on_commit, expected in (([b"a"], None, False), ([b"a"], list, True), ([b"a" * 600_000], None, True)):
        queue = ReceiveQueue(1 << 20)
        queue.put(items, "x", on_commit)  # type: ignore[arg-type]
        assert not queue.wants_commit
        queue.take(0)
        assert queue.wants_commit == expected
