"""The local index: pages in, streams out."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from moldau.eventstore.logs.index import StreamIndex
from moldau.eventstore.logs.log import EventPage, StoredEvent


def event(offset: int, stream: str, version: int, id: str = "") -> StoredEvent:
    return StoredEvent(stream, version, 0, offset, 5, "t", id, b"%d" % offset)


EVENTS = [event(0, "a", 1, "x"), event(1, "a", 2, "x"), event(2, "b", 1), event(3, "a", 3, "y")]


def test_streams_are_read_from_it() -> None:
    index = StreamIndex("", "one")
    index.add(0, EventPage(EVENTS[:2], 2, 4))
    index.add(0, EventPage(EVENTS, 4, 4))  # another process was there meanwhile
    assert (index.position(0), index.position(1)) == (4, 0)
    assert (index.version("a"), index.version("b"), index.version("c")) == (3, 1, 0)
    assert index.data("a") == ([b"0", b"1", b"3"], 3)
    assert index.data("c") == ([], 0)
    assert index.events("a", 2, 5) == [EVENTS[1], EVENTS[3]]
    assert index.events("a", 1, 1) == EVENTS[:1]
    assert (index.appended("a", "x"), index.appended("b", "x")) == ((1, 2, 1), None)
    index.close()


def test_what_the_log_no_longer_has_goes() -> None:
    index = StreamIndex("", "one")
    index.add(0, EventPage(EVENTS, 4, 4))
    index.add(0, EventPage([event(4, "a", 1)], 5, 5, start_offset=4))  # the stream began again
    assert index.events("a", 1, 9) == [event(4, "a", 1)]
    assert index.version("b") == 0
    index.close()


def test_an_index_of_another_log_is_emptied(tmp_path: Path) -> None:
    path = str(tmp_path / "index")
    for identity, known in (("one", 0), ("one", 4), ("two", 0)):
        index = StreamIndex(path, identity)
        assert index.position(0) == known
        index.add(0, EventPage(EVENTS, 4, 4))
        index.close()


def test_what_is_read_often_is_joined(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("moldau.eventstore.logs.index.JOIN_THRESHOLD", 3)
    index = StreamIndex("", "one")
    every = [event(offset, "a", offset + 1) for offset in range(60)]
    pieces = 0
    for count in range(1, 61):
        index.add(0, EventPage(every[count - 1 : count], count, 60))
        data, version = index.data("a")
        assert (b",".join(data).split(b","), version) == ([b"%d" % offset for offset in range(count)], count)
        pieces = max(pieces, len(data))
    assert pieces < 20
    index.add(0, EventPage([event(60, "a", 1)], 61, 61, start_offset=60))
    assert index.data("a") == ([b"60"], 1)
    index.close()


def steps(index: StreamIndex, ask: Callable[[], object]) -> int:
    """How many instructions of SQLite's machine a question takes, in tens."""
    count = 0

    def note() -> int:
        nonlocal count
        count += 1
        return 0

    index._database.set_progress_handler(note, 10)
    ask()
    index._database.set_progress_handler(None, 0)
    return count


def test_an_id_is_found_in_a_long_stream_without_reading_it() -> None:
    index = StreamIndex("", "one")
    count = 5000
    index.add(0, EventPage([event(offset, "a", offset + 1, str(offset)) for offset in range(count)], count, count))
    assert index.appended("a", "17") == (18, 18, 17)
    assert steps(index, lambda: index.appended("a", "18")) < 20
    assert steps(index, lambda: index.appended("a", "none")) < 20
    index.close()


def test_a_log_that_begins_later_is_noted_once(tmp_path: Path) -> None:
    index = StreamIndex(str(tmp_path / "index"), "one")
    page = EventPage([event(4, "a", 1)], 5, 5, start_offset=4)
    index.add(0, page)
    statements: list[str] = []
    index._database.set_trace_callback(statements.append)
    index.add(0, page._replace(events=[]))
    assert not [statement for statement in statements if not statement.startswith("SELECT")]
    index.close()
