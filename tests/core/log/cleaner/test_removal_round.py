"""The cleaner removes the events of deleted streams, and nothing else."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import count
from random import Random

import pytest
from google_crc32c import value as crc32c

from moldau.core.base.files import unlink_all
from moldau.core.log.conditional_append import index_store, run_directory
from moldau.core.log.conditional_append.index_memory import IndexMemory
from moldau.core.log.conditional_append.stream_location import StreamLocation
from moldau.core.log.config import KEY_VERSION, PAGE_CACHE, LogConfig
from moldau.core.log.file_names import segment_paths
from moldau.core.log.producer_state.transactions import build_marker
from moldau.core.protocol.batch import NO_PRODUCER, ProducerSequence, RecordBatch
from moldau.core.protocol.event_records import DELETED_VERSION
from moldau.core.replication.append.conditional_log import ConditionalLog
from moldau.core.server.fetch.stream_batches import BatchRead
from tests.support.faults.crash_points import CrashTrigger, Stop
from tests.support.log.compactor import Compactor
from tests.support.log.log_rig import ROOT, stored
from tests.support.log.versioned_batches import TIMESTAMP, Stored, aborted, index_of, records_of, versioned_batch
from tests.support.scale import seed_range

EVENTS = LogConfig(append_condition=KEY_VERSION, internal_segment_bytes=600, retention_ms=-1, max_compaction_lag_ms=1)


class EventTopic(Compactor):
    """A partition with its index, its cleaner and a model."""

    def __init__(self, config: LogConfig = EVENTS) -> None:
        self.model: list[Stored] = []
        super().__init__(config)

    def restart_cleaner(self) -> None:
        super().restart_cleaner()
        self.memory = IndexMemory()
        self.appends = ConditionalLog(self.log(), 1, self.rig.chores.submit, memory=self.memory)
        self.rig.settle()

    def restart(self, *, without_index: bool = False) -> None:
        for name in run_directory.index_files(self.log()) if without_index else ():
            self.rig.disk.unlink(f"{self.log().directory}/{name}")
        self.rig.kill()
        self.restart_cleaner()

    def tick(self) -> None:
        self.memory.tick(self.rig.clock.monotonic_ms())
        super().tick()

    def write(self, keys: Sequence[str], producer_id: int = -1, compression: str = "none") -> None:
        """One batch, unless it is rejected. A key in upper case stands for its deletion marker."""
        claims: list[tuple[str, int]] = []
        for key in keys:
            version = dict(claims).get(key) or self.appends.index.version(key.encode())
            claims.append((key.lower(), DELETED_VERSION if key.isupper() else version + 1))
        transactional = producer_id >= 0
        sequence = sum(len(batch.claims) for batch in self.model if batch.producer_id == producer_id)
        producer = ProducerSequence(producer_id, 0, sequence) if transactional else NO_PRODUCER
        batch = versioned_batch(claims, producer=producer, transactional=transactional, compression=compression)
        if isinstance(offset := self.appends.append(batch, 1, transactional=transactional), int):
            self.model.append(Stored(offset, tuple(claims), producer_id))
        self.rig.settle()

    def end(self, producer_id: int, *, commit: bool) -> None:
        offset = self.appends.append(build_marker((producer_id, 0), 1, TIMESTAMP, commit=commit), 1, internal=True)
        assert isinstance(offset, int)
        self.model.append(Stored(offset, (), producer_id, commit))
        self.rig.settle()

    def offsets(self) -> list[int]:
        return [record.offset for record in self.records()]

    def check(self) -> None:
        heads = index_of(self.model)
        log = self.log()
        deleted = {key.decode(): offset for key, (version, offset) in heads.items() if version == DELETED_VERSION}
        keys = {offset: key for batch in self.model for offset, (key, _) in enumerate(batch.claims, batch.offset)}
        assert self.offsets() == [at for at in range(log.end_offset) if at >= deleted.get(keys.get(at, ""), 0)]
        assert [RecordBatch(batch).base_offset for batch in stored(log)] == [batch.offset for batch in self.model]
        aborts = [entry for segment in log.segments for entry in segment.aborted.entries]
        assert aborted(self.model) == {
            batch
            for batch in self.model
            for entry in aborts
            if batch.producer_id == entry.producer_id and entry.first_offset <= batch.offset < entry.last_offset
        }
        assert (log.damage, log.gaps) == (None, ())
        for key, head in heads.items():
            location = self.appends.locate(key, limit=1000)
            assert isinstance(location, StreamLocation)
            assert (location.version, location.last_offset) == head
            lasts = {batch: offset for _, offset, batch in records_of(self.model, key.decode())}
            offsets = [batch.offset for batch in location.ranges]
            assert offsets == ([] if key.decode() in deleted else list(lasts.values()))
            read = BatchRead([(log, offset) for offset in offsets], 1 << 20)
            read.run(may_block=True)
            read.release()


@pytest.mark.slow
def test_random_histories_keep_exactly_the_markers_and_the_other_streams(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_store, "FLUSH_ENTRIES", 10)
    for seed in seed_range("stream_removal_seeds", test=4, prove=300):
        random = Random(seed)
        topic = EventTopic(replace(EVENTS, durability=PAGE_CACHE) if seed % 2 else EVENTS)
        topic.configure(dedupe_buffer_size=random.choice([300, 1 << 20]))
        for step in range(80):
            keys = [f"{random.choice('sssssS')}{step // 5 + random.randrange(6)}" for _ in range(random.randint(1, 3))]
            topic.write(keys, random.choice([-1, -1, 7, 8]), random.choice(["none", "zstd"]))
            if random.random() < 0.3:
                topic.end(random.choice([7, 8]), commit=random.random() < 0.5)
            if random.random() < 0.05:
                topic.restart(without_index=random.random() < 0.3)
            topic.tick()
            topic.child.step()
        topic.end(7, commit=True)
        topic.end(8, commit=False)
        topic.run(100)
        topic.check()
        topic.restart(without_index=True)
        topic.check()


def test_a_marker_counts_once_its_commit_is_replicated() -> None:
    topic = EventTopic()
    topic.write("ab")
    topic.write("A", producer_id=7)
    topic.run()
    topic.log().replica.mark_replicated(3)
    topic.end(7, commit=True)
    topic.run()
    assert topic.offsets() == [0, 1, 2, 3]
    topic.log().replica.mark_replicated(4)
    topic.run()
    assert topic.offsets() == [1, 2, 3]


def test_deletions_share_a_round_that_reads_only_their_segments() -> None:
    topic = EventTopic(replace(EVENTS, max_compaction_lag_ms=60_000))
    for keys in ["xX", "a", *"k" * 40, "b"]:
        topic.write(keys)
    topic.run()
    between = {segment.path(): topic.rig.disk.read_file(segment.path()) for segment in topic.log().segments[1:-2]}
    assert between
    for path in between:
        topic.rig.disk.unlink(path)
    for marker in "AB":
        topic.write(marker)
        topic.run()
    assert len(topic.child.jobs) == 1
    topic.rig.clock.advance(60_000)
    topic.run()
    assert len(topic.child.jobs) == 2
    for path, content in between.items():
        topic.rig.disk.write_file(path, content)
    topic.restart()
    topic.run()
    assert not topic.child.jobs
    topic.check()


def test_a_missing_segment_of_a_cleaned_log_is_noticed() -> None:
    topic = EventTopic()
    for key in "k" * 20 + "A":
        topic.write(key)
    topic.run()
    assert topic.rig.disk.read_file(f"{ROOT}/moldau-removal-offset-checkpoint") == b"0\n1\norders 0 21\n"
    unlink_all(topic.rig.disk, segment_paths(topic.log().directory, topic.log().segments[1].base_offset))
    topic.restart()
    assert topic.log().gaps


def test_rounds_leave_no_trail_of_small_segments() -> None:
    topic = EventTopic(replace(EVENTS, internal_segment_bytes=0))
    for keys in ("aA", "bB", "cC"):
        topic.write(keys)
        topic.run()
    assert len(topic.log().segments) == 2
    topic.check()


@pytest.mark.parametrize("earlier_release", [False, True])
def test_the_index_stays_valid_when_its_anchor_is_cleaned(earlier_release: bool) -> None:
    topic = EventTopic()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(index_store, "FLUSH_ENTRIES", 6)
        if earlier_release:
            patch.setattr(index_store, "anchor_at", lambda log, end: crc32c(run_directory._header_before(log, end)))
        topic.write("bcdef")
        topic.write("a")
        topic.tick()
    topic.restart()
    assert topic.appends._keeper.replayed == 0
    assert topic.appends._keeper.runs[0].scope.anchor == 1378471289  # stored in files, so it must not change
    topic.write("A")
    topic.run()
    topic.restart()
    assert topic.appends._keeper.replayed == 0
    topic.check()


def test_a_damaged_run_that_only_the_cleaner_reads_is_rebuilt() -> None:
    topic = EventTopic()
    topic.write("abA")
    while not topic.child.busy:
        topic.tick()
    topic.rig.disk.write_file(topic.child.jobs[0].index_runs[0], b"damaged")
    topic.run(60)
    topic.check()


@pytest.mark.slow
def test_a_power_loss_at_any_point_only_repeats_the_removal() -> None:
    for point in count():
        topic = EventTopic()
        for keys in ("a", "ab", "A"):
            topic.write(keys)
        CrashTrigger(topic.rig.files, point, torn=False)
        try:
            topic.run(15)
        except Stop:
            topic.rig.files.heal()
            topic.rig.crash(point)
            topic.restart_cleaner()
            topic.write("b")
            topic.run(15)
            topic.check()
        else:
            break
    assert point > 20
