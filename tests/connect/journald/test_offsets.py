"""The stored form of a journal's offset."""

from __future__ import annotations

from moldau.connect.journald.journal_files import JournalFile
from moldau.connect.journald.offsets import FileOffset, JournalOffset

CURSOR = f"s={'d' * 32};i=2;b={'e' * 32};m=1c9c380;t=65bfedbefa380;x=d2256acc0e4355bb"
ONLY_A_CURSOR = {"cursor": CURSOR}
WITH_FILES = {
    "cursor": CURSOR,
    "files": f"{'a' * 16}:2,{'b' * 16}:70:complete,{'c' * 16}:9:1795000000000",
    "runtime": f"{'f' * 32}:{'e' * 32}:1c9c380",
}
DAY_MS = 86_400_000


def file(digit: str) -> JournalFile:
    return JournalFile(
        path=f"/var/log/journal/{'f' * 32}/system.journal",
        id=digit * 32,
        sequence_id="d" * 32,
        first=1,
        last=99,
        first_us=0,
        is_archived=False,
    )


def test_both_stored_forms_are_read() -> None:
    assert JournalOffset(ONLY_A_CURSOR).position() == {"cursor": CURSOR, "files": ""}
    offset = JournalOffset(WITH_FILES)
    assert offset.position() == WITH_FILES
    expected = [FileOffset(2), FileOffset(70, is_complete=True), FileOffset(9, missing_ms=1795000000000)]
    assert [offset.of(file(digit)) for digit in "abc"] == expected
    assert offset.runtime.take_copy("f" * 32, CURSOR)


def test_the_last_entry_of_each_open_sequence_is_stored() -> None:
    others = [CURSOR.replace("d" * 32, f"{number:032x}") for number in range(20)]
    stored = {"cursor": CURSOR, "files": "", "last": ",".join(others)}
    offset = JournalOffset(stored)
    assert (offset.position(), offset.last.not_before(CURSOR)) == (stored, [CURSOR, *others])
    offset.last.forget_ended([file("a"), file("b")._replace(sequence_id="0" * 32)])
    assert offset.last.cursors() == [CURSOR, others[0], *others[-8:]]


def test_each_flush_has_its_own_mark() -> None:
    offset = JournalOffset()
    later = CURSOR.replace("m=1c9c380", "m=1c9c390")
    offset.runtime.note("a", CURSOR)
    offset.runtime.note("", later)
    stored = offset.position()
    assert stored["runtime"] == f"a:{'e' * 32}:1c9c380:d2256acc0e4355bb,:{'e' * 32}:1c9c390:d2256acc0e4355bb"
    marks = JournalOffset(stored).runtime
    assert [marks.take_copy(machine, later) for machine in ("a", "b", "")] == [False, False, True]


def test_the_time_of_a_files_last_entry_is_stored() -> None:
    stored = {"cursor": CURSOR, "files": f"{'a' * 16}:2::ff,{'b' * 16}:70:complete:100"}
    offset = JournalOffset(stored)
    assert [offset.of(file(digit)) for digit in "ab"] == [
        FileOffset(2, time_us=255),
        FileOffset(sequence=70, is_complete=True, missing_ms=None, time_us=256),
    ]
    assert offset.position() == stored


def test_a_missing_file_is_forgotten_after_a_day_unless_all_are_missing() -> None:
    offset = JournalOffset(WITH_FILES)
    now_ms = 1795000000000 + DAY_MS
    assert offset.note_present([], now_ms) == 1
    assert str(offset.position()["files"]).count(",") == 2
    assert offset.note_present(["a" * 32], now_ms) == 0
    assert offset.position()["files"] == f"{'a' * 16}:2,{'b' * 16}:70:{now_ms}"
