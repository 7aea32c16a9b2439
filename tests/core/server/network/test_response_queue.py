"""Answers leave in the order of their requests; what is held is counted, and let go of exactly once."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from moldau.core.base.pending import WEIGHT, Pending
from moldau.core.net.receive_buffers import MemoryBudget
from moldau.core.server.network.response_queue import LARGE_RESPONSE_BYTES, ResponseQueue


class Sink:
    """An outbox that keeps what it is given."""

    def __init__(self) -> None:
        self.sent: list[Any] = []

    def write(self, data: bytes) -> None:
        self.sent.append(data[8:])

    def write_chunks(self, chunks: list[Any]) -> None:
        self.sent.append([chunk[8:] if isinstance(chunk, bytes) else chunk for chunk in chunks])


class Piece:
    """A slice of a file."""

    def __init__(self) -> None:
        self.released = 0

    def __len__(self) -> int:
        return 1000

    def release(self) -> None:
        self.released += 1


def encode(answer: Any) -> bytes:
    if isinstance(answer, Exception):
        raise answer
    return bytes(answer)


# Endpoints as far as answers know them: one whose answers are bytes, one whose answers may hold slices.
PLAIN: Any = SimpleNamespace(encode=encode, response_flexible=False, api=SimpleNamespace(name="Plain"))
FETCH: Any = SimpleNamespace(
    encode=None, encode_chunks=list, response_flexible=False, api=SimpleNamespace(name="Fetch")
)


class QueuedConnection:
    """A connection's response queue, with its sink and its memory budget."""

    def __init__(self) -> None:
        self.sink = Sink()
        self.budget = MemoryBudget(1 << 20)
        self.events: list[str] = []
        self.calls: list[Callable[[], None]] = []
        self.answers = ResponseQueue(
            self.sink,  # type: ignore[arg-type]
            self.budget,
            lambda: self.events.append("less"),
            lambda: self.events.append("broken"),
            self.calls.append,
        )

    def turn(self) -> None:
        """The loop runs what it was asked to."""
        calls = self.calls[:]
        self.calls[:] = []
        for call in calls:
            call()

    def wait(self, endpoint: Any = PLAIN) -> Pending[Any]:
        pending: Pending[Any] = Pending()
        self.answers.wait(pending, 1, endpoint)
        return pending


def test_an_answer_that_is_there_leaves_at_once() -> None:
    connection = QueuedConnection()
    connection.answers.send(b"one", 1, PLAIN)
    piece = Piece()
    connection.answers.send([b"head", piece], 2, FETCH)
    assert connection.sink.sent == [b"one", [b"head", piece]]
    assert (connection.budget.used, connection.events) == (0, [])


def test_an_answer_that_waits_holds_back_the_others() -> None:
    connection = QueuedConnection()
    first, second = connection.wait(), connection.wait()
    connection.answers.send(b"third", 3, PLAIN)
    assert connection.sink.sent == []
    assert (connection.answers.held_bytes, connection.answers.waiting_bytes) == (8 + 5, 2 * WEIGHT)
    assert connection.budget.used == 8 + 5 + 2 * WEIGHT
    second.complete(b"second")
    assert (connection.answers.held_bytes, connection.answers.waiting_bytes) == (8 + 5 + 8 + 6, WEIGHT), (
        "like those that never waited"
    )
    assert connection.budget.used == 8 + 5 + 8 + 6 + WEIGHT
    first.complete(b"first")
    connection.turn()
    assert connection.sink.sent == [[b"first", b"second", b"third"]]
    assert (connection.budget.used, connection.answers.held_bytes, connection.answers.waiting_bytes) == (0, 0, 0)
    assert len(connection.answers.queue) == 0
    assert connection.events == ["less"]


def test_responses_behind_a_pending_one_stay_queued() -> None:
    connection = QueuedConnection()
    first = connection.wait()
    connection.answers.send(b"a", 2, PLAIN)
    second = connection.wait()
    connection.answers.send(b"b", 4, PLAIN)
    first.complete(b"first")
    connection.turn()
    assert connection.sink.sent == [[b"first", b"a"]]
    assert connection.budget.used == 8 + 1 + WEIGHT
    second.complete(b"second")
    connection.turn()
    assert connection.sink.sent[1:] == [[b"second", b"b"]]


def test_responses_of_one_turn_are_sent_together() -> None:
    connection = QueuedConnection()
    first = connection.wait()
    second = connection.wait()
    third = connection.wait()
    first.complete(b"first")
    second.complete(b"second")
    assert connection.sink.sent == []
    connection.turn()
    assert connection.sink.sent == [[b"first", b"second"]]
    third.complete(b"third")
    assert connection.sink.sent[1:] == [b"third"], "alone it does not wait"
    assert (connection.budget.used, connection.events, connection.calls) == (0, ["less", "less"], [])


def test_due_responses_can_be_sent_at_once() -> None:
    connection = QueuedConnection()
    first, _second = connection.wait(), connection.wait()
    first.complete(b"first")
    assert connection.answers.due
    connection.answers.send_due()
    assert connection.sink.sent == [b"first"]
    connection.turn()
    assert (len(connection.sink.sent), connection.answers.due) == (1, False)


def test_closing_releases_responses_that_were_about_to_be_sent() -> None:
    connection = QueuedConnection()
    piece = Piece()
    first, _second = connection.wait(FETCH), connection.wait()
    first.complete([b"head", piece])
    connection.answers.close()
    connection.turn()
    assert (connection.sink.sent, piece.released, connection.budget.used) == ([], 1, 0)


def test_slices_that_are_held_are_not_counted_and_let_go_with_the_connection() -> None:
    connection = QueuedConnection()
    pieces = [Piece() for _ in range(3)]
    abandoned: list[str] = []
    first: Pending[Any] = Pending(lambda: abandoned.append("first"))
    connection.answers.wait(first, 1, PLAIN)
    second = connection.wait(FETCH)
    connection.answers.send([b"head", pieces[0]], 3, FETCH)
    second.complete([b"head", pieces[1]])
    assert connection.budget.used == 2 * (8 + 4) + WEIGHT
    connection.answers.close()
    assert [piece.released for piece in pieces] == [1, 1, 0]
    assert (connection.budget.used, connection.answers.held_bytes, abandoned) == (0, 0, ["first"])
    first.complete(b"late")
    assert connection.sink.sent == []


def test_closing_twice_frees_once() -> None:
    connection = QueuedConnection()
    connection.wait()
    connection.answers.send(b"held", 2, PLAIN)
    connection.answers.close()
    connection.answers.close()
    assert connection.budget.used == 0


def test_an_answer_that_cannot_be_encoded_ends_the_connection_and_nothing_behind_it_leaves() -> None:
    connection = QueuedConnection()
    first, second = connection.wait(), connection.wait(FETCH)
    piece = Piece()
    connection.answers.send([b"third", piece], 3, FETCH)
    second.complete(b"")
    first.complete(ValueError("bug"))
    connection.turn()
    assert connection.events == ["broken"]
    assert connection.sink.sent == []
    connection.answers.close()
    assert (piece.released, connection.budget.used) == (1, 0)


def test_a_heavy_pending_response_counts_against_the_budget_at_once() -> None:
    connection = QueuedConnection()
    told: list[int] = []
    connection.budget.on_exceeded = lambda: told.append(connection.budget.used)
    heavy: Pending[Any] = Pending()
    heavy.weight = (1 << 20) + LARGE_RESPONSE_BYTES
    connection.answers.wait(heavy, 1, PLAIN)
    assert told == [heavy.weight]
    heavy.complete(b"")
    assert connection.budget.used == 0
