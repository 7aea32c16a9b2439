"""Lines joined to events, whatever pieces they come in."""

from __future__ import annotations

import re
from pathlib import Path

from hypothesis import given
from hypothesis import strategies as st

from moldau.connect.files.multiline import MultilineAssembler, lines_of
from moldau.connect.files.positions import LineBlock
from moldau.connect.files.source import FileSource
from moldau.connect.testing import MemoryTopics

EVENTS = st.lists(st.lists(st.sampled_from(["", "more", " x"]), max_size=3), min_size=1, max_size=8)


@given(
    events=EVENTS,
    cuts=st.lists(st.integers(1, 30)),
    most=st.integers(1, 5),
    encoding=st.sampled_from(["utf-8", "utf-16-le"]),
)
def test_events_come_out_whole_and_in_order(events: list[list[str]], cuts: list[int], most: int, encoding: str) -> None:
    texts = ["\n".join([f"E{number}", *more]) for number, more in enumerate(events)]
    lines = ["E0 first", *"\n".join(texts).split("\n")]
    joiner = MultilineAssembler(1000, begins=re.compile("^E").search)
    found: list[str] = []
    start = position = 0
    blocks: list[LineBlock] = []
    while lines:
        cut = cuts.pop() if cuts else len(lines)
        data = "".join(f"{line}\n" for line in lines[:cut]).encode(encoding)
        del lines[:cut]
        blocks += joiner.whole(LineBlock("a", "g", data, start, encoding), 0)
        start += len(data)
    assert joiner.overdue(999) == []
    blocks += joiner.overdue(1000)
    assert not joiner.waiting
    for block in blocks:
        for piece, some in joiner.split(block, most):
            assert len(some) <= most
            assert piece.start == position
            position += len(piece.data)
            found += some
    assert found == ["E0 first", *texts]
    assert position == start


def test_an_event_that_is_too_long_is_not_held_back() -> None:
    joiner = MultilineAssembler(1000, begins=re.compile("^E").search, most_bytes=200)
    block = LineBlock("a", "g", b"E\n" + b"x" * 99 + b"\n" * 99, 0)
    assert joiner.whole(block, 0) == [block]
    assert not joiner.waiting


def test_a_held_event_whose_line_end_was_passed_over_is_not_lost() -> None:
    joiner = MultilineAssembler(1000, begins=re.compile("^E").search)
    first = LineBlock("a", "g", b"E1", 0)
    second = LineBlock("a", "g", b"E2\n", 3)
    assert joiner.whole(first, 0) == []
    assert joiner.whole(second, 0) == [first]
    assert joiner.overdue(1000) == [second]


def test_a_block_is_split_into_pieces_at_line_ends() -> None:
    block = LineBlock("a", "g", b"one\r\ntwo\n\nfour\n", 10)
    assert [(piece.start, piece.data, list(texts)) for piece, texts in lines_of(block, 3)] == [
        (10, b"one\r\ntwo\n\n", ["one", "two", ""]),
        (20, b"four\n", ["four"]),
    ]


def test_each_line_of_a_long_event_is_looked_at_once() -> None:
    class Counted:
        looks = 0

        def search(self, text: str) -> bool:
            self.looks += 1
            return text.startswith("E")

    begins = Counted()
    start = 0
    found = []
    joiner = MultilineAssembler(1000, begins=begins.search)
    for line in (b"E1\n", *[b" more\n"] * 200, b"E2\n"):
        found += joiner.whole(LineBlock("a", "g", line, start), 0)
        start += len(line)
    assert [block.data for block in found] == [b"E1\n" + b" more\n" * 200]
    assert begins.looks < 300


def test_a_line_that_comes_in_two_pieces_begins_one_event() -> None:
    joiner = MultilineAssembler(1000, begins=re.compile("^E").search)
    assert joiner.whole(LineBlock("a", "g", b"E1\n m", 0), 0) == []
    assert joiner.whole(LineBlock("a", "g", b"Ere\n", 5), 0) == []
    assert joiner.overdue(1000) == [LineBlock("a", "g", b"E1\n mEre\n", 0)]


def test_the_last_event_of_a_rotation_precedes_the_new_files_events(tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    topics = MemoryTopics()
    settings = {"file": str(log), "topic": "t", "multiline.start": "^E", "multiline.wait.ms": "0"}
    log.write_text("E1\n")
    topics.run(FileSource("c", settings))
    log.write_text("E1\nE2\n more\n")
    log.rename(tmp_path / "a.log.1")
    log.write_text("E3\nE4\n")
    topics.run(FileSource("c", settings))
    assert [record.value for record in topics.records] == ["E1", "E2\n more", "E3", "E4"]


def test_lines_of_a_rotation_or_another_file_do_not_end_an_event_that_may_continue() -> None:
    joiner = MultilineAssembler(
        1000, begins=re.compile("^E").search, has_ended=lambda block: block.generation != "current"
    )
    assert joiner.whole(LineBlock("a", "current", b"E2\n", 0), 0) == []
    assert joiner.whole(LineBlock("a", "rotated", b"E1\n", 0), 0) == []
    assert joiner.whole(LineBlock("b", "other", b"E9\n", 0), 0) == []
    blocks = joiner.whole(LineBlock("a", "current", b" more\nE3\n", 3), 0)
    assert [block.data for block in blocks] == [b"E1\n", b"E2\n more\n"]
    assert [block.data for block in joiner.overdue(1000)] == [b"E9\n", b"E3\n"]
