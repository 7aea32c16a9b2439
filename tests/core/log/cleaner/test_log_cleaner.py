"""The broker's side of compaction, on a memory disk: what is chosen, what becomes of it, what follows a failure."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from moldau.core.log.broker_config import CleanerConfig
from moldau.core.log.cleaner.job import RoundDone, RoundFailed
from moldau.core.log.cleaner.log_cleaner import MAP_BYTES_MAX, UNSTABLE_RETRY_MS
from moldau.core.log.config import PAGE_CACHE
from moldau.core.log.file_names import CLEANED_SUFFIX, CLEANER_OFFSETS_FILE, METADATA_TOPIC, SWAP_SUFFIX
from moldau.core.log.recovery.checkpoint_files import decode_offsets
from moldau.core.protocol.batch import ProducerSequence, Record, build_batch
from tests.support.log.cleaning_rig import NOW, batch_of
from tests.support.log.compactor import COMPACTED, Compactor
from tests.support.log.log_rig import ROOT, Heard

NOTHING: dict[str, Any] = dict.fromkeys(("records_read", "records_kept", "bytes_before", "bytes_after", "map_used"), 0)
CHECKPOINT = f"{ROOT}/{CLEANER_OFFSETS_FILE}"


def newest(records: Sequence[Record], upto: int) -> list[Record]:
    """What is left when everything below offset `upto` is compacted."""
    last = {record.key: record.offset for record in records if record.offset < upto}
    return [record for record in records if record.offset >= upto or last[record.key] == record.offset]


def active(made: Compactor, topic: str = "orders") -> int:
    return made.log(topic).segments[-1].base_offset


def test_a_log_is_compacted_and_the_rest_of_it_is_as_it_was() -> None:
    made = Compactor()
    before = made.fill()
    log = made.log()
    end = made.log().end_offset
    size = log.size
    made.run()
    assert made.records() == newest(before, active(made))
    assert log.size < size / 3
    assert (log.start_offset, log.end_offset, log.written_offset, log.synced_offset) == (0, end, end, end)
    assert decode_offsets(made.rig.disk.read_file(CHECKPOINT)) == {("orders", 0): active(made)}
    assert [name for name in made.rig.disk.list(log.directory) if name.endswith((CLEANED_SUFFIX, SWAP_SUFFIX))] == []
    assert made.cleaner.stats.rounds == 1
    assert made.append([(b"key-0", b"goes on")]) == end


@pytest.mark.parametrize("way", ["orderly", "kill", "power"])
def test_the_cleaned_range_is_remembered_across_a_restart(way: str) -> None:
    made = Compactor()
    made.fill()
    made.run()
    before = made.records()
    if way == "orderly":
        made.rig.shut_down()
        made.rig.open()
    elif way == "kill":
        made.rig.kill()
    else:
        made.rig.crash()
    made.restart_cleaner()
    assert made.records() == before
    made.run()
    assert made.child.jobs == []
    after = made.fill(30)
    made.run()
    assert made.child.jobs[0].first_dirty > 0
    assert made.records() == newest(after, active(made))


def test_a_held_slice_stays_readable_after_cleaning() -> None:
    made = Compactor()
    made.fill()
    log = made.log()
    held = log.read(0, 500, upto=log.written_offset, at_least_one=True)
    assert held is not None
    content = held.read()  # type: ignore[union-attr]
    made.run()
    assert held.read() == content  # type: ignore[union-attr]
    held.release()  # type: ignore[union-attr]


def test_offsets_that_are_gone_are_read_from_the_next_record_on() -> None:
    made = Compactor()
    made.fill()
    made.run()
    log = made.log()
    kept = [record.offset for record in made.records()]
    for offset in range(log.end_offset):
        piece = log.read(offset, 1, upto=log.written_offset, at_least_one=True)
        assert piece is not None
        base = int.from_bytes(piece.read()[:8], "big")  # type: ignore[union-attr]
        piece.release()  # type: ignore[union-attr]
        assert base <= next(each for each in kept if each >= offset)


def test_only_checkpointed_segments_are_cleaned() -> None:
    made = Compactor()
    made.fill()
    log = made.log()
    made.tick()
    assert made.child.jobs == [], "no checkpoint vouches for the segments yet"
    assert made.rig.directory.checkpoints.recovery_points["orders", 0] >= active(made), "so one was taken"
    made.rig.clock.advance(UNSTABLE_RETRY_MS)
    made.tick()
    assert len(made.child.jobs) == 1
    assert not log.checkpoint.unindexed


def test_a_log_that_rolls_all_the_time_is_compacted_up_to_where_it_is_settled() -> None:
    made = Compactor()
    for _ in range(4):
        made.fill()
        made.tick()
        made.rig.clock.advance(UNSTABLE_RETRY_MS)
    job = made.child.jobs[0]
    assert 0 < job.upto < active(made)
    assert job.upto in [segment.base_offset for segment in made.log().segments]
    assert made.rig.directory.checkpoints.recovery_points["orders", 0] >= job.upto


def test_checkpoints_that_take_long_do_not_follow_each_other_for_ever() -> None:
    made = Compactor()
    made.fill()
    rig = made.rig
    for _ in range(20):
        for worker in (rig.write, rig.sync, rig.background, rig.chores):
            rig.clock.advance(UNSTABLE_RETRY_MS)
            made.cleaner.tick(rig.clock.monotonic_ms())
            rig.turn()
            worker.run(1)
    assert len(made.child.jobs) == 1


def test_page_cache_logs_are_compacted() -> None:
    made = Compactor(replace(COMPACTED, durability=PAGE_CACHE))
    before = made.fill()
    made.run()
    assert made.records() == newest(before, active(made))


def test_the_last_batch_of_each_producer_is_kept_for_its_next_one() -> None:
    made = Compactor()
    for n in range(40):
        made.append([(b"key", b"%d" % n)], producer=ProducerSequence(7, 0, n))
        made.rig.settle()
        if n == 20:
            made.append([(b"key", b"other")], producer=ProducerSequence(8, 5, 0))
    made.run()
    made.rig.kill()
    made.restart_cleaner()
    states = made.log().producers
    assert states.state(7) is not None
    assert states.state(8) is not None
    assert made.append([(b"key", b"more")], producer=ProducerSequence(8, 5, 1)) == 41


def test_logs_are_cleaned_dirtiest_first() -> None:
    made = Compactor()
    made.fill(60, topic="a")
    made.run()
    made.fill(20, topic="a")
    made.fill(60, topic="b")
    made.child.jobs.clear()
    made.run()
    assert [job.directory.rpartition("/")[2] for job in made.child.jobs] == ["b-0", "a-0"]


def test_other_topics_are_left_alone() -> None:
    made = Compactor()
    made.fill()
    made.log().reconfigure(replace(COMPACTED, cleanup_policy=("delete",)))
    made.fill(topic=METADATA_TOPIC)
    made.fill(topic="nobodys")
    made.log("nobodys").listener = None
    made.run()
    assert made.child.jobs == []


@pytest.mark.parametrize("changes", [{"enable": False}, {"threads": 0}])
def test_cleaning_can_be_switched_off_and_on(changes: dict[str, object]) -> None:
    made = Compactor()
    made.configure(**changes)
    made.fill()
    made.run()
    assert made.child.jobs == []
    made.configure(enable=True, threads=1)
    made.run()
    assert len(made.child.jobs) == 1


def test_an_idle_cleaner_checks_again_after_the_backoff() -> None:
    made = Compactor()
    made.tick()
    looked = made.cleaner.stats.looked_ms
    for _ in range(9):
        made.tick()
    assert made.cleaner.stats.looked_ms == looked
    made.tick()
    assert made.cleaner.stats.looked_ms == looked + 1000


def test_a_job_describes_the_segments_and_caps_the_map_size() -> None:
    made = Compactor(cleaner=CleanerConfig(dedupe_buffer_size=1 << 40, backoff_ms=0))
    made.fill()
    made.append([(b"key", b"")], producer=ProducerSequence(7, 0, 0))
    made.run(5)
    job = made.child.jobs[0]
    assert job.map_bytes == MAP_BYTES_MAX
    assert job.producers == {}, "its batch is not among what is cleaned"
    assert (job.first_dirty, job.upto) == (0, active(made))
    assert job.segments[0].base_offset == 0
    assert all(segment.size > 0 and segment.time_index_size > 0 for segment in job.segments)
    assert job.segment_bytes == 900


def test_appends_and_rolls_go_on_meanwhile() -> None:
    made = Compactor()
    before = made.fill()
    while not made.child.busy:
        made.tick()
    upto = made.child.jobs[0].upto
    before = [*before, *[record for record in made.fill(30) if record.offset >= len(before)]]
    while made.child.step():
        made.append([(b"key-0", b"meanwhile")])
        made.rig.settle()
    assert [record for record in made.records() if record.offset < len(before)] == newest(before, upto)


# -- what may come between


def test_deleting_a_topic_stops_its_compaction_without_a_failure() -> None:
    made = Compactor()
    made.fill()
    while not made.child.busy:
        made.tick()
    made.rig.directory.delete_log("orders", 0)
    made.tick()
    assert made.child.stops == 1
    assert made.cleaner.stats.failures == 0
    made.fill(20, topic="other")
    made.run()
    assert made.cleaner.stats.rounds == 1
    assert set(decode_offsets(made.rig.disk.read_file(CHECKPOINT))) == {("other", 0)}


def test_a_log_that_changes_its_place_is_not_compacted() -> None:
    compactor = Compactor()
    compactor.fill()
    log = compactor.log()
    compactor.rig.directory.writer.pause(log)
    compactor.run()
    assert compactor.child.jobs == []
    compactor.rig.directory.writer.unpause(log)
    compactor.run()
    assert compactor.child.jobs


def test_a_topic_that_comes_back_under_its_name_is_dirty() -> None:
    made = Compactor()
    made.fill()
    made.run()
    made.rig.directory.delete_log("orders", 0)
    before = made.fill()
    made.run()
    assert made.child.jobs[-1].first_dirty == 0
    assert made.records() == newest(before, active(made))


def test_segments_that_retention_deletes_are_not_compacted() -> None:
    made = Compactor(replace(COMPACTED, cleanup_policy=("compact", "delete"), retention_ms=1000))
    made.fill()
    made.rig.clock.advance(100_000_000)
    made.rig.directory.tick(made.rig.clock.monotonic_ms())
    made.rig.settle()
    assert made.records() == []
    made.run()
    assert made.child.jobs == []


def test_segments_that_go_meanwhile_are_no_failure() -> None:
    made = Compactor(replace(COMPACTED, cleanup_policy=("compact", "delete")))
    before = made.fill()
    while not made.child.busy:
        made.tick()
    log = made.log()
    log.advance_start_offset(log.segments[2].base_offset)
    made.run()
    assert made.cleaner.stats.failures == 0
    start = log.start_offset
    assert made.records() == newest([record for record in before if record.offset >= start], active(made))


def test_a_topic_that_is_not_to_be_compacted_any_more_keeps_what_is_left() -> None:
    made = Compactor()
    before = made.fill()
    while not made.child.busy:
        made.tick()
    made.log().reconfigure(replace(COMPACTED, cleanup_policy=("delete",)))
    while made.child.step():
        made.rig.settle()
    made.run()
    assert made.records() == before
    assert made.cleaner.stats.failures == 0
    assert [name for name in made.rig.disk.list(made.log().directory) if name.endswith(CLEANED_SUFFIX)] == []
    made.log().reconfigure(COMPACTED)
    made.run()
    assert made.records() == newest(before, active(made))


def test_a_log_that_is_cut_counts_as_dirty() -> None:
    made = Compactor()
    made.fill()
    made.run()
    log = made.log()
    log.truncate_to(log.end_offset - 1)
    Heard(log)
    made.fill(20)
    made.run()
    assert made.child.jobs[-1].first_dirty == 0


def _tombstone_past_its_horizon() -> Compactor:
    made = Compactor(replace(COMPACTED, delete_retention_ms=10))
    made.append([(b"gone", b"old")])
    made.append([(b"gone", None)])
    made.fill(30)
    made.run()
    made.fill(30)
    return made


def _values_of_gone(made: Compactor) -> list[bytes | None]:
    return [record.value for record in made.records() if record.key == b"gone"]


@pytest.mark.parametrize("during_the_round", [False, True])
def test_a_tombstone_stays_while_a_replica_is_out_of_sync(during_the_round: bool) -> None:
    made = _tombstone_past_its_horizon()
    while during_the_round and not made.child.busy:
        made.tick()
    made.log().replica.set_under_replicated(True)
    while made.child.step():
        made.rig.settle()
    made.run()
    assert _values_of_gone(made) == [None]
    assert made.records() == newest(made.records(), active(made)), "older values are still removed"
    made.log().replica.set_under_replicated(False)
    made.fill(30)
    made.run()
    assert _values_of_gone(made) == []


# -- failures


def test_a_corrupt_log_is_marked_uncleanable_and_others_are_cleaned(caplog: pytest.LogCaptureFixture) -> None:
    made = Compactor()
    before = made.fill()
    segment = made.log().segments[1]
    handle = made.rig.disk.open_write(segment.path())
    content = bytearray(made.rig.disk.read_file(segment.path()))
    content[80] ^= 1
    made.rig.disk.pwrite(handle, content, 0)
    made.fill(60, topic="other")
    with caplog.at_level(logging.ERROR):
        made.run()
    assert "cannot be compacted and is skipped" in caplog.text
    assert made.log().damage is not None
    assert made.log("other").damage is None
    assert made.cleaner.stats.failures == 1
    assert [job.directory.rpartition("/")[2] for job in made.child.jobs].count("orders-0") == 1
    assert made.cleaner.stats.uncleanable == 1
    assert made.cleaner.stats.rounds == 1, "the other one is cleaned"
    assert len(made.log().segments) > 5
    assert len(before) == 100


def test_a_child_that_dies_is_tried_again_ever_later(caplog: pytest.LogCaptureFixture) -> None:
    made = Compactor()
    before = made.fill()
    tried: list[int] = []
    with caplog.at_level(logging.WARNING):
        for _ in range(100):
            made.tick()
            if made.child.busy and len(tried) < 3:
                tried.append(made.rig.clock.monotonic_ms())
                made.child.tell(RoundFailed("the cleaner process ended with -9", corrupt=False))
    assert "ended with -9" in caplog.text
    first, second, third = tried
    assert 1000 <= second - first <= 1300
    assert 2000 <= third - second <= 2300
    made.run(60)
    assert made.records() == newest(before, active(made))


def test_a_full_disk_leaves_nothing_behind_and_is_tried_again() -> None:
    made = Compactor()
    before = made.fill()
    while not made.child.busy:
        made.tick()
    made.rig.files.fail("pwrite", OSError(28, "full"))
    while made.child.step():
        pass
    made.rig.settle()
    assert [name for name in made.rig.disk.list(made.log().directory) if name.endswith(CLEANED_SUFFIX)] == []
    assert newest(made.records(), active(made)) == newest(before, active(made))
    made.run(60)
    assert made.records() == newest(before, active(made))


def test_a_replacement_that_fails_is_tried_again() -> None:
    made = Compactor()
    before = made.fill()
    while not made.child.busy:
        made.tick()
    made.rig.files.fail("rename", OSError(5, "broken"))
    made.run(60)
    assert made.cleaner.stats.failures == 1
    assert made.records() == newest(before, active(made))


def test_a_round_without_progress_is_not_retried_at_once() -> None:
    made = Compactor()
    made.fill()
    while not made.child.busy:
        made.tick()
    job = made.child.jobs[0]
    made.child.tell(RoundDone(end_offset=job.first_dirty, **NOTHING))
    made.child.stop()
    for _ in range(8):
        made.tick()
    assert len(made.child.jobs) == 1
    made.run()
    assert len(made.child.jobs) == 2


def test_stopping_the_cleaner_ends_its_job() -> None:
    made = Compactor()
    made.fill()
    while not made.child.busy:
        made.tick()
    made.cleaner.stop()
    assert not made.child.busy
    made.run()
    assert len(made.child.jobs) == 1


def test_truncating_into_a_compacted_gap_lowers_the_recovery_point_to_the_log_end() -> None:
    """The log ends where its last batch does. What is appended there is not synced yet."""
    made = Compactor()
    made.fill(100, keys=3)
    made.run()
    made.rig.directory.write_checkpoints()
    made.rig.settle()
    assert made.log().segments[0].size == 0
    cut_at = made.records()[0].offset // 2
    made.log().truncate_to(cut_at)
    assert made.log().end_offset < cut_at
    points = decode_offsets(made.rig.disk.read_file(f"{ROOT}/recovery-point-offset-checkpoint"))
    assert points["orders", 0] == made.log().end_offset


def test_a_cut_log_is_not_taken_for_compacted() -> None:
    """A start takes gaps below the cleaner's offset for compaction's. Behind a cut they are records that were lost."""
    made = Compactor()
    made.fill()
    made.fill(topic="bills")
    made.run()
    assert decode_offsets(made.rig.disk.read_file(CHECKPOINT))["orders", 0] > 1
    made.log().truncate_to(1)
    assert decode_offsets(made.rig.disk.read_file(CHECKPOINT))["orders", 0] <= 1
    made.fill(topic="bills")
    made.run()
    assert decode_offsets(made.rig.disk.read_file(CHECKPOINT)).get(("orders", 0), 0) <= 1


def test_a_transaction_that_ends_in_the_active_segment_is_compacted() -> None:
    compactor = Compactor()
    log = compactor.log()
    for number in range(30):
        batch = batch_of(0, [(b"key", b"value")], producer=ProducerSequence(7, 0, number), transactional=True)
        assert log.append(batch, 0, transactional=True) == number
        compactor.rig.settle()
    base_offset = active(compactor)
    compactor.run()
    assert active(compactor) == base_offset, "an open transaction causes no roll"
    commit = Record(0, NOW, b"\0\0\0\1", bytes(6))
    log.append_marker(build_batch([commit], control=True, transactional=True, producer=ProducerSequence(7, 0, -1)), 0)
    compactor.run(60)
    assert [record.offset for record in compactor.records() if record.key == b"key"] == [29]
