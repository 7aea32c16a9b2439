"""Partitions that change their log directory: nobody notices, and a crash at any moment loses nothing."""

from __future__ import annotations

import errno
from collections.abc import Callable

import pytest

from moldau.core.base.errors import Refusal
from moldau.core.base.files import Files
from moldau.core.log.config import PAGE_CACHE, SYNCED, DirectoryConfig, LogConfig
from moldau.core.log.file_names import FIRST_COPY_FILE, RECOVERY_POINTS_FILE
from moldau.core.log.log_dirs import replica_moves
from moldau.core.log.log_dirs.replica_copy import FinalCopy, complete_move
from moldau.core.log.log_dirs.startup import read_offsets
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state.state_manager import DuplicateBatch
from moldau.core.log.remote.start_file import read_remote_start
from tests.support.faults.crash_points import CrashTrigger, Stop, points_to_try
from tests.support.log.log_batches import TIMESTAMP, Sender, make_batch
from tests.support.log.log_rig import Heard, append, stored
from tests.support.log.two_directories import TwoDirectories

FULL = OSError(errno.ENOSPC, "full")
SMALL = {"segment_bytes": 900, "index_interval_bytes": 300, "segment_index_bytes": 64}
CONFIG = LogConfig(durability=SYNCED, **SMALL)


@pytest.fixture
def pair() -> TwoDirectories:
    return TwoDirectories()


def fill(pair: TwoDirectories, count: int = 10, size: int = 150, topic: str = "orders") -> PartitionLog:
    log = pair.log(topic, CONFIG)
    for number in range(count):
        append(log, [b"%d" % number * size], epoch=number // 4)
        pair.settle()
    return log


def home(pair: TwoDirectories, topic: str = "orders") -> str:
    found = pair.directories.directory_of(topic, 0)
    assert found is not None
    return found.path


def names(pair: TwoDirectories) -> list[str]:
    """The partition directories there are, with their roots."""
    return [
        f"{root}/{name}"
        for root in ("/a", "/b")
        for name in pair.disk.list(root)
        if pair.disk.is_directory(f"{root}/{name}")
    ]


def test_a_moved_log_keeps_its_records_and_accepts_appends(pair: TwoDirectories) -> None:
    log = fill(pair)
    heard = Heard(log)
    before = stored(log)
    epochs = list(log.leader_epochs.entries)
    pair.move()
    pair.settle()
    assert (home(pair), log.directory, pair.moved) == ("/b", "/b/orders-0", [("orders", "/b")])
    assert (pair.directories.get("orders", 0), names(pair)) == (log, ["/b/orders-0"])
    assert append(log, [b"after"], epoch=4) == 10
    pair.settle()
    assert stored(log)[:-1] == before
    assert heard.calls[-1] == ("synced", 11)
    assert log.offset_for_timestamp(TIMESTAMP, log.written_offset) is not None
    pair.crash()
    found = pair.log()
    assert (home(pair), stored(found)[:-1], found.end_offset) == ("/b", before, 11)
    assert list(found.leader_epochs.entries)[: len(epochs)] == epochs


def test_the_new_place_knows_the_recovery_point_before_the_log_is_there(pair: TwoDirectories) -> None:
    """Or a start would take the gaps that compaction leaves between segments for losses, and cut the log there."""
    fill(pair)
    pair.a.checkpoints.take(recovery=True)
    pair.settle()
    point = pair.a.checkpoints.recovery_points["orders", 0]
    known: list[int] = []

    def renamed(_source: str, target: str) -> None:
        if target == "/b/orders-0":
            known.append(read_offsets(pair.disk, "/b", RECOVERY_POINTS_FILE)["orders", 0])

    pair.files.before("rename", renamed)
    pair.move()
    pair.settle()
    assert known == [point]
    assert point > 0


def test_a_failed_move_leaves_no_recovery_point_in_the_target(pair: TwoDirectories) -> None:
    fill(pair)
    pair.a.checkpoints.take(recovery=True)
    pair.settle()
    pair.files.before("rename", lambda _source, target: target == "/b/orders-0" and pair.files.fail("rename", FULL))
    pair.move()
    pair.settle()
    pair.moves.begin(pair.log(), pair.a, pair.a)
    pair.settle()
    assert home(pair) == "/a"
    assert ("orders", 0) not in read_offsets(pair.disk, "/b", RECOVERY_POINTS_FILE)


def test_readers_and_writers_go_on_meanwhile(pair: TwoDirectories, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_moves, "ROUND_BYTES", 500)
    monkeypatch.setattr(replica_moves, "LAST_BYTES", 200)
    log = fill(pair)
    pair.move()
    count = 10
    lags = []
    piece = log.read(0, 1 << 20, upto=log.written_offset, at_least_one=True)
    while home(pair) == "/a":
        pair.turn()
        pair.copier.run(1)
        lags += [move.lag for move in pair.moves.to(pair.b)]
        if count < 20 and log.writes.in_flight is None:
            append(log, [b"more"], epoch=5)
            count += 1
    assert lags[0] > lags[-1]
    assert piece is not None
    assert not isinstance(piece, Refusal)
    assert piece.read() == b"".join(stored(log))[: piece.length], "who held a piece of the old files reads on"
    piece.release()
    pair.settle()
    pair.kill()
    assert pair.log().end_offset == count
    assert len(stored(pair.log())) == count


def test_an_append_during_the_swap_is_written_in_the_new_directory(pair: TwoDirectories) -> None:
    log = fill(pair, 3)
    pair.move()
    pair.turn()
    assert pair.moves.swapping
    assert append(log, [b"held"]) == 3
    pair.turn()
    assert log.written_offset == 3, "nothing is written while the files change their place"
    pair.settle()
    assert (home(pair), log.written_offset, log.synced_offset) == ("/b", 4, 4)


def test_an_empty_log_moves_and_later_moves_back_with_its_records(pair: TwoDirectories) -> None:
    pair.log("empty")
    pair.move("empty")
    pair.settle()
    log = fill(pair, topic="empty")
    assert log.directory == "/b/empty-0"
    pair.move("empty", "/a")
    pair.settle()
    pair.kill()
    assert (home(pair, "empty"), pair.log("empty").end_offset) == ("/a", 10)


def test_an_append_after_the_move_of_an_empty_log_is_durable(pair: TwoDirectories) -> None:
    log = pair.log("orders", CONFIG)
    pair.move()
    pair.settle()
    append(log, [b"first"])
    pair.settle()
    assert log.synced_offset == 1
    pair.crash()
    assert (home(pair), pair.log().end_offset) == ("/b", 1)


def test_an_emptied_log_goes_on_where_it_was(pair: TwoDirectories) -> None:
    log = fill(pair)
    log.drop_segments(len(log.segments))
    pair.settle()
    pair.move()
    pair.settle()
    assert home(pair) == "/b"
    pair.crash()
    log = pair.log(config=CONFIG)
    assert (log.start_offset, log.end_offset) == (10, 10)
    assert append(log, [b"next"], epoch=4) == 10
    pair.settle()
    pair.crash()
    assert pair.log().end_offset == 11


def test_deleting_a_log_ends_its_move_and_leaves_no_files(pair: TwoDirectories) -> None:
    log = fill(pair)
    pair.cleaned.append(log)
    pair.move()
    pair.directories.delete_log("orders", 0)
    pair.tick(10**6)
    assert (list(pair.moves.to(pair.b)), names(pair)) == ([], [])


def test_a_move_back_to_the_current_directory_cancels_the_move(pair: TwoDirectories) -> None:
    fill(pair)
    pair.copier.closed = True
    pair.cleaned.append(pair.log())
    pair.move()
    pair.tick()
    assert [move.lag for move in pair.moves.to(pair.b)] == [10], "it waits for the cleaner"
    pair.move(to="/a")
    pair.cleaned.clear()
    pair.tick()
    assert (home(pair), names(pair), list(pair.moves.to(pair.b))) == ("/a", ["/a/orders-0"], [])


def test_a_move_requested_during_the_swap_runs_next(pair: TwoDirectories) -> None:
    fill(pair)
    pair.move()
    pair.turn()
    assert pair.moves.swapping
    pair.moves.begin(pair.log(), pair.a, pair.a)
    pair.settle()
    assert pair.moved == [("orders", "/b"), ("orders", "/a")]
    assert names(pair) == ["/a/orders-0"]


def test_segments_deleted_during_a_move_are_not_kept(pair: TwoDirectories, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_moves, "ROUND_BYTES", 500)
    monkeypatch.setattr(replica_moves, "LAST_BYTES", 0)
    log = fill(pair, 20)
    pair.move()
    for _ in range(3):
        pair.turn()
        pair.copier.run(1)
    log.drop_segments(3)
    start = log.start_offset
    pair.settle()
    pair.tick()
    assert home(pair) == "/b"
    pair.tick(10**6)
    logs = [name for name in pair.disk.list("/b/orders-0") if name.endswith(".log")]
    assert len(logs) == len(log.segments)
    pair.crash()
    assert (pair.log().start_offset, pair.log().end_offset) == (start, 20)


def test_a_checkpoint_during_a_round_is_not_taken_for_copied(
    pair: TwoDirectories, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replica_moves, "LAST_BYTES", 0)
    log = fill(pair)
    pair.move()
    pair.a.write_checkpoints()
    for _ in range(10):
        pair.turn()
    assert any(segment.offsets.flushed for segment in log.segments), "indexes reached the disk behind the copier's back"
    pair.settle()
    pair.tick()
    assert home(pair) == "/b"
    for segment in log.segments:
        for index in (segment.offsets, segment.times, segment.aborted):
            content = pair.disk.read_file(index.path) if pair.disk.exists(index.path) else b""
            assert len(content) == index.flushed * index.layout.size, index.path


def test_a_topic_recreated_during_the_swap_keeps_only_its_new_records(pair: TwoDirectories) -> None:
    fill(pair)
    pair.move()
    pair.turn()
    assert pair.moves.swapping
    pair.directories.delete_log("orders", 0)
    new = pair.directories.create_log("orders", 0, bytes(16), CONFIG, pair.b.id)
    append(new, [b"of the new topic"])
    pair.settle()
    pair.tick(10**6)
    assert (len(stored(new)), names(pair)) == (1, ["/b/orders-0"])
    pair.kill()
    assert len(stored(pair.log())) == 1


def test_a_failing_target_disk_leaves_the_log_where_it_was(pair: TwoDirectories) -> None:
    log = fill(pair)
    pair.files.fail("open_write", OSError(28, "full"), times=100)
    pair.move()
    for _ in range(replica_moves.ATTEMPTS + 1):
        pair.tick()
    pair.files.heal()
    pair.tick()
    assert (home(pair), names(pair), list(pair.moves.to(pair.b))) == ("/a", ["/a/orders-0"], [])
    assert append(log, [b"goes on"], epoch=4) == 10
    pair.b.fail("gone")
    pair.move()
    pair.settle()
    assert home(pair) == "/a"


def test_a_rename_that_fails_is_taken_back(pair: TwoDirectories) -> None:
    log = fill(pair)
    renames = 0

    def second_fails(source: str, _target: str) -> None:
        nonlocal renames
        renames += source.endswith("-future")
        if renames == 1 and source.endswith("-future"):
            raise OSError(5, "no")

    pair.files.before("rename", second_fails)
    pair.move()
    pair.settle()
    assert (home(pair), log.directory) == ("/a", "/a/orders-0")
    append(log, [b"goes on"], epoch=4)
    pair.tick()
    assert (home(pair), log.synced_offset) == ("/b", 11), "and tried again"


def test_a_rename_that_cannot_be_undone_takes_the_source_offline(pair: TwoDirectories) -> None:
    before = stored(fill(pair, 3))

    def fail(_source: str, target: str) -> None:
        if target.endswith("/orders-0"):
            raise FULL

    pair.files.before("rename", fail)
    pair.move()
    pair.settle()
    assert pair.a.offline
    pair.tick()
    pair.files.heal()
    pair.kill()
    assert stored(pair.log()) == before


def test_a_move_keeps_the_remote_start_and_the_mark_of_a_first_copy(pair: TwoDirectories) -> None:
    log = fill(pair)
    log.drop_segments(1)
    pair.settle()
    log.extend_to_remote(1, is_stored=True)
    pair.disk.write_file(f"/a/orders-0/{FIRST_COPY_FILE}", b"")
    pair.move()
    pair.settle()
    assert read_remote_start(pair.disk, "/b/orders-0") == (1, log.start_offset)
    assert pair.disk.exists(f"/b/orders-0/{FIRST_COPY_FILE}")


@pytest.mark.parametrize("fails", [False, True])
def test_a_move_that_is_cancelled_during_a_round_leaves_no_copy(
    pair: TwoDirectories, monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    monkeypatch.setattr(replica_moves, "LAST_BYTES", 0)
    fill(pair, 3)
    pair.move()
    pair.move(to="/a")
    if fails:
        pair.files.fail("open_write", FULL)
    pair.copier.run()
    pair.tick()
    assert names(pair) == ["/a/orders-0"]


@pytest.mark.parametrize(
    ("operation", "last_bytes"), [("open_write", 0), ("make_directory", 0), ("make_directory", 10**6)]
)
def test_a_failed_copy_is_repeated(
    pair: TwoDirectories, monkeypatch: pytest.MonkeyPatch, operation: str, last_bytes: int
) -> None:
    monkeypatch.setattr(replica_moves, "LAST_BYTES", last_bytes)
    before = stored(fill(pair, 3))
    pair.files.fail(operation, FULL)
    pair.move()
    pair.settle()
    assert home(pair) == "/a"
    pair.tick()
    pair.crash()
    assert (home(pair), stored(pair.log())) == ("/b", before)


def test_a_repeated_request_keeps_the_progress_and_a_shutdown_stops_the_copy(
    pair: TwoDirectories, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replica_moves, "ROUND_BYTES", 100)
    monkeypatch.setattr(replica_moves, "LAST_BYTES", 0)
    fill(pair, 3)
    pair.move()
    pair.copier.run(1)
    pair.move()
    pair.moves.stop()
    pair.tick()
    pair.tick()
    assert [move.size for move in pair.moves.to(pair.b)] == [200]


def test_a_log_that_is_deleted_after_the_renames_leaves_no_files(
    pair: TwoDirectories, monkeypatch: pytest.MonkeyPatch
) -> None:
    def complete_and_delete(files: Files, copy: FinalCopy) -> None:
        complete_move(files, copy)
        pair.directories.delete_log("orders", 0)

    monkeypatch.setattr(replica_moves, "complete_move", complete_and_delete)
    fill(pair, 3)
    pair.move()
    pair.settle()
    pair.tick(10**6)
    assert names(pair) == []


def test_the_next_copy_round_waits_for_the_rate_limit() -> None:
    pair = TwoDirectories(rate=1000)
    fill(pair)
    pair.log("other", CONFIG)
    moving_bytes = pair.log().size
    pair.moves.tick(0)
    move = replica_moves.ReplicaMove(pair.log(), pair.a, pair.b, pair.moves)
    pair.moves.round_done(move, moving_bytes)
    assert pair.moves._due_ms == pair.clock.monotonic_ms() + moving_bytes


def test_a_move_that_a_crash_ended_begins_again(pair: TwoDirectories, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_moves, "LAST_BYTES", 0)
    fill(pair)
    pair.move()
    pair.copier.run(1)
    assert len(names(pair)) == 2
    pair.kill()
    pair.settle()
    assert names(pair) == ["/a/orders-0"]
    pair.directories.resume_moves()
    pair.settle()
    assert (home(pair), names(pair)) == ("/b", ["/b/orders-0"])


# Every moment at which the machine may stop.

SENDER = 7


class Life:
    """A log that moves twice while it is written, and what was promised of it."""

    def __init__(self, durability: str) -> None:
        self.pair = TwoDirectories(DirectoryConfig(checkpoint_bytes=1500, checkpoint_batch_bytes=0))
        self.config = LogConfig(durability=durability, **SMALL)
        self.sent: list[bytes] = []
        self.promised = 0

    def send(self) -> None:
        log = self.pair.log(config=self.config)
        number = len(self.sent)
        batch = make_batch([b"x" * 150], timestamp=TIMESTAMP + number, sender=Sender(SENDER, 0, number))
        assert log.append(batch, number // 5) == number
        self.sent.append(batch)

    def note(self) -> None:
        log = self.pair.log()
        self.promised = log.synced_offset if log.durable else log.written_offset

    def live(self) -> None:
        for to in ("/b", "/a"):
            for _ in range(4):
                self.send()
                self.pair.settle()
                self.note()
            self.pair.move(to=to)
            for _ in range(3):
                self.send()
                self.pair.turn()
                self.pair.copier.run(1)
                self.note()
            self.pair.settle()
            self.note()
            assert home(self.pair) == to

    def check(self, *, power: bool) -> None:
        log = self.pair.log(config=self.config)
        promised = 0 if power and not log.durable else self.promised
        assert log.end_offset >= promised
        assert [batch[61:] for batch in stored(log)] == [batch[61:] for batch in self.sent[: log.end_offset]]
        if log.end_offset:
            again = log.append(self.sent[log.end_offset - 1], 9)
            assert isinstance(again, DuplicateBatch), again
        self.pair.settle()
        assert names(self.pair) in ([], [log.directory])


STOPS: dict[str, Callable[[TwoDirectories], None]] = {
    "kill": lambda pair: pair.kill(),
    "power": lambda pair: pair.crash(),
    "torn": lambda pair: pair.crash(3),
}


@pytest.mark.slow
@pytest.mark.parametrize(("how", "durability"), [*((how, SYNCED) for how in STOPS), ("kill", PAGE_CACHE)])
def test_a_move_recovers_from_a_crash_at_every_point(how: str, durability: str) -> None:
    whole = Life(durability)
    fuse = CrashTrigger(whole.pair.files, None)
    whole.live()
    assert fuse.count > 150
    for at in points_to_try(fuse.count, how):
        life = Life(durability)
        CrashTrigger(life.pair.files, at, torn=at % 2 == 1)
        try:
            life.live()
        except Stop:
            life.note()
        life.pair.files.heal()
        STOPS[how](life.pair)
        life.check(power=how != "kill")


@pytest.mark.prove
def test_a_planted_bug_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """Names that change before the copy is on the disk lose records when the power fails."""
    monkeypatch.setattr("moldau.core.log.file_fencing.FencedFiles.sync_data", lambda _files, _handle: None)
    with pytest.raises(AssertionError):
        test_a_move_recovers_from_a_crash_at_every_point("power", SYNCED)


def test_a_target_that_fails_before_it_knows_the_recovery_point_gives_the_log_back(pair: TwoDirectories) -> None:
    log = fill(pair)
    pair.a.checkpoints.take(recovery=True)
    pair.settle()
    pair.move()
    while not pair.b.checkpoints.recovery_points:
        pair.turn()
        pair.copier.run()
    pair.b.fail("the disk is gone")
    pair.settle()
    append(log, [b"after"], epoch=4)
    pair.settle()
    assert (home(pair), log.synced_offset) == ("/a", 11)


def test_a_writer_leaves_logs_alone_that_moved_before_their_turn(pair: TwoDirectories) -> None:
    log = fill(pair)
    pair.move()
    pair.settle()
    append(log, [b"after"], epoch=4)
    before = pair.a.writer.writes
    pair.a.writer.mark_dirty(log)  # as an append does while the log is held
    pair.a.writer.flush()
    assert pair.a.writer.writes == before
    pair.settle()
    assert (log.synced_offset, pair.a.writer.writes) == (11, before)
