"""The local index: pages in, streams out."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from moldau.eventstore import StreamCorrupt
from moldau.eventstore.logs.index import StreamIndex
from moldau.eventstore.logs.log import EventPage, StoredEvent, StreamQuery


def event(offset: int, stream: str, version: int, id: str = "") -> StoredEvent:
    return StoredEvent(stream, version, partition=0, offset=offset, time_ms=5, type="t", id=id, data=b"%d" % offset)


EVENTS = [event(0, "a", 1, "x"), event(1, "a", 2, "x"), event(2, "b", 1), event(3, "a", 3, "y")]


def test_versions_and_ranges_of_streams_are_read_from_the_index() -> None:
    index = StreamIndex("", "one")
    index.add(0, EventPage(EVENTS[:2], 2, 4))
    index.add(0, EventPage(EVENTS, 4, 4))  # another process was there meanwhile
    assert (index.position(0), index.position(1)) == (4, 0)
    assert (index.version("a"), index.version("b"), index.version("c")) == (3, 1, 0)
    assert index.select(StreamQuery("c")) == []
    assert index.select(StreamQuery("a", after=1)) == [EVENTS[1], EVENTS[3]]
    assert index.select(StreamQuery("a", upto=1)) == EVENTS[:1]
    assert index.select(StreamQuery("a", limit=2, backwards=True)) == [EVENTS[3], EVENTS[1]]
    assert (index.appended("a", "x"), index.appended("b", "x")) == ((1, 2, 1), None)
    index.close()


def test_events_that_the_log_deleted_leave_the_index() -> None:
    index = StreamIndex("", "one")
    index.add(0, EventPage(EVENTS, 4, 4))
    index.add(0, EventPage([event(4, "a", 1)], 5, 5, start_offset=4))  # the stream began again
    assert index.select(StreamQuery("a")) == [event(4, "a", 1)]
    assert (index.select(StreamQuery("b")), index.version("b")) == ([], 1)
    index.close()


def test_an_index_of_another_log_is_emptied(tmp_path: Path) -> None:
    path = str(tmp_path / "index")
    for identity, known in (("one", 0), ("one", 4), ("two", 0)):
        index = StreamIndex(path, identity)
        assert index.position(0) == known
        index.add(0, EventPage(EVENTS, 4, 4))
        index.close()


@pytest.mark.parametrize("same_page", [True, False])
@pytest.mark.parametrize(
    ("version", "problem"), [(3, "version 3 where version 4"), (5, "version 5"), (0, "no moldau"), (2**70, "version 1")]
)
def test_a_wrong_version_makes_only_its_stream_corrupt(version: int, problem: str, same_page: bool) -> None:
    index = StreamIndex("", "one")
    if not same_page:
        index.add(0, EventPage(EVENTS, 4, 4))
    index.add(0, EventPage([*EVENTS, event(4, "a", version), event(5, "b", 2)], 6, 6))
    index.add(0, EventPage([event(6, "a", 9)], 7, 7))
    with pytest.raises(StreamCorrupt, match=f"partition 0 at offset 4 has {problem}"):
        index.require_intact("a")
    index.require_intact("b")
    assert (index.version("a"), index.version("b")) == (3, 2)
    index.close()


def test_a_record_in_the_wrong_partition_makes_its_stream_corrupt() -> None:
    index = StreamIndex("", "one")
    index.add(0, EventPage(EVENTS, 4, 4), lambda stream: int(stream == "b"))
    index.require_intact("a")
    with pytest.raises(StreamCorrupt, match="offset 2 belongs in partition 1"):
        index.require_intact("b")
    index.close()


def test_records_that_a_mirror_repeated_count_once() -> None:
    index = StreamIndex("", "one")
    repeated = [each._replace(offset=offset) for offset, each in enumerate(EVENTS * 3)]
    index.add(0, EventPage(repeated[:8], 8, 12))
    index.add(0, EventPage(repeated[8:], 12, 12))
    index.require_intact("a")
    assert index.select(StreamQuery("a")) == [EVENTS[0], EVENTS[1], EVENTS[3]]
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


def test_an_unchanged_start_offset_is_not_written_again(tmp_path: Path) -> None:
    index = StreamIndex(str(tmp_path / "index"), "one")
    page = EventPage([event(4, "a", 1)], 5, 5, start_offset=4)
    index.add(0, page)
    statements: list[str] = []
    index._database.set_trace_callback(statements.append)
    index.add(0, page._replace(events=[]))
    assert not [statement for statement in statements if not statement.startswith("SELECT")]
    index.close()


def test_a_trimmed_stream_keeps_its_version_until_another_process_starts_it_anew() -> None:
    def event(version: int, offset: int) -> StoredEvent:
        return StoredEvent(
            stream="a", version=version, partition=0, offset=offset, time_ms=0, type="noted", id="", data=b"{}"
        )

    index = StreamIndex("", "log")
    index.add(0, EventPage([event(1, 0), event(2, 1)], 2, 2))
    index.add(0, EventPage(events=[], next_offset=2, end_offset=2, start_offset=2))
    assert index.version("a") == 2
    index.add(0, EventPage([event(1, 2)], next_offset=3, end_offset=3, start_offset=2))
    index.require_intact("a")
    assert index.version("a") == 1
    index.close()
