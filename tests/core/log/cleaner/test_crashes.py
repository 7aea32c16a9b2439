"""A power loss or a kill at every single call to the disk while a log is compacted: nothing that counts is lost.

Every write, rename, removal and sync of the cleaned files, of their replacement, of the checkpoints beside it is a
point where the machine stops. After each one the log is loaded, checked, compacted again and checked again.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from moldau.core.log.file_names import CLEANED_SUFFIX, SWAP_SUFFIX
from moldau.core.protocol.batch import Record
from tests.support.faults.crash_points import points_to_try
from tests.support.log.compactor import Compactor

CHANGES = (
    "open_write",
    "writev",
    "pwrite",
    "truncate",
    "sync_data",
    "sync_directory",
    "sync_filesystem",
    "write_file",
    "rename",
    "unlink",
)


class Stop(BaseException):
    """The machine stops here."""


class Fuse:
    """Burns at the `at`-th change of the disk, before it is made."""

    def __init__(self, made: Compactor, at: int | None) -> None:
        self.count = 0
        self._at = at
        for name in CHANGES:
            made.rig.files.before(name, self._change)

    def _change(self, *_: Any) -> None:
        if self.count == self._at:
            raise Stop
        self.count += 1


def filled() -> tuple[Compactor, list[Record]]:
    made = Compactor()
    for n in range(16):
        made.append([(b"key-%d" % (n % 5), b"%d" % n), (b"only-%d" % n, b"x"), (b"key-%d" % (n % 3), b"%d" % n)])
        made.rig.settle()
    made.append([(b"last", b"")] * 9)
    made.rig.settle()
    made.rig.directory.checkpoints.take(recovery=True)
    made.rig.settle()
    return made, made.records()


def again(made: Compactor) -> None:
    """Once more over what is clean by now: the small segments are joined."""
    made.cleaner._marks.clear()
    made.rig.disk.write_file("/data/cleaner-offset-checkpoint", b"0\n0\n")
    made.run(8)


def compact(made: Compactor) -> None:
    made.run(8)
    again(made)


def check(records: Sequence[Record], before: Sequence[Record], end: int, upto: int) -> None:
    """Nothing is new, nothing out of order, and the newest record of each key is there, as are those not looked at."""
    offsets = [record.offset for record in records]
    assert offsets == sorted(set(offsets))
    known = {record.offset: record for record in before}
    assert all(known[record.offset] == record for record in records)
    newest = {record.key: record.offset for record in before}
    assert set(newest.values()) <= set(offsets)
    assert {record.offset for record in before if record.offset >= upto} <= set(offsets)
    assert end == before[-1].offset + 1


def lose_power(seed: int | None) -> Callable[[Compactor], None]:
    return lambda made: (made.rig.crash(seed), made.restart_cleaner())[-1]


def kill(made: Compactor) -> None:
    made.rig.kill()
    made.restart_cleaner()


STOPS = {"power": lose_power(None), "torn": lose_power(1), "kill": kill}


@pytest.mark.slow
@pytest.mark.parametrize("how", STOPS)
def test_compaction_recovers_from_a_crash_at_every_point(how: str) -> None:
    made, before = filled()
    fuse = Fuse(made, None)
    compact(made)
    points = fuse.count
    final = [record.offset for record in made.records()]
    assert points > 40
    assert len(made.log().segments) <= 4, "segments were joined"
    for at in points_to_try(points, how):
        made, _ = filled()
        upto = made.log().segments[-1].base_offset
        Fuse(made, at)
        try:
            compact(made)
        except Stop:
            made.rig.files.heal()
            STOPS[how](made)
        log = made.log()
        check(made.records(), before, log.end_offset, upto)
        assert log.start_offset == 0
        made.rig.files.heal()
        compact(made)
        check(made.records(), before, log.end_offset, upto)
        assert [record.offset for record in made.records()] == final, at
        left = [name for name in made.rig.disk.list(log.directory) if name.endswith((CLEANED_SUFFIX, SWAP_SUFFIX))]
        assert left == []


@pytest.mark.slow
def test_compaction_recovers_from_a_second_crash_during_recovery() -> None:
    """Whatever a start does with what it finds may be interrupted too."""
    made, before = filled()
    upto = made.log().segments[-1].base_offset
    seen = 0
    for at in range(1, 400, 3):
        made, _ = filled()
        Fuse(made, at)
        try:
            compact(made)
        except Stop:
            pass
        else:
            break
        swaps = [name for name in made.rig.disk.list(made.log().directory) if name.endswith(SWAP_SUFFIX)]
        if not swaps:
            continue
        seen += 1
        state = made
        for inner in range(40):
            fuse = Fuse(state, inner)
            try:
                state.rig.crash(inner)
            except Stop:
                continue
            assert fuse.count <= inner
            break
        state.rig.files.heal()
        state.restart_cleaner()
        check(state.records(), before, state.log().end_offset, upto)
    assert seen > 1
