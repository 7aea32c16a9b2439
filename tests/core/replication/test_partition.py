"""The high watermark, and who waits for it, over a log whose offsets the test moves."""

from __future__ import annotations

import errno
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode, KafkaError, Refusal
from moldau.core.log.config import LogConfig
from moldau.core.log.log_state import ReplicaState, WriteState
from moldau.core.metadata.image.metadata_image import PartitionImage
from moldau.core.replication.append.rejected_batches import RejectedBatches
from moldau.core.replication.isr.isr_state import IsrChange, IsrState, IsrTimeouts
from moldau.core.replication.partition import Partition
from tests.support.log.log_batches import Sender, make_batch
from tests.support.log.log_rig import LogRig, append


class Log:
    """A log that is nothing but its offsets."""

    topic = "orders"
    partition = 0
    topic_id = bytes(16)
    offline = is_searching = False
    start_offset = 0

    def __init__(self, *, durable: bool) -> None:
        self.durable = durable
        self.end_offset = self.written_offset = self.synced_offset = 0
        self.config = LogConfig()
        self.listener: Any = None
        self.refuses: Refusal | None = None
        self.writes = WriteState()
        self.replica = ReplicaState()

    @property
    def earliest_offset(self) -> int:
        return self.start_offset

    def enter_epoch(self, _epoch: int) -> None:
        """Do nothing, because this log has no producers."""

    def listen(self, listener: Any) -> None:
        self.listener = listener

    def append(self, _batch: bytes, _epoch: int, *, internal: bool) -> int | Refusal:
        assert internal
        if self.refuses is not None:
            return self.refuses
        self.end_offset += 1
        return self.end_offset - 1

    def advance_start_offset(self, offset: int) -> None:
        self.start_offset = max(self.start_offset, offset)


class Fetcher:
    def __init__(self) -> None:
        self.calls = 0
        self.watermarks = 0

    def advanced(self, partition: Any) -> None:
        self.calls += 1

    def committed(self) -> None:
        self.watermarks += 1


def partition_over(log: Log) -> Partition:
    return Partition(log, 4, internal=False)  # type: ignore[arg-type]


def codes(partition: Partition, *ends: int) -> list[list[ErrorCode]]:
    """What each waiter for one of `ends` was told so far."""
    told: list[list[ErrorCode]] = []
    for end in ends:
        mine: list[ErrorCode] = []
        told.append(mine)
        partition.when_committed(end, mine.append)
    return told


def test_a_durable_log_moves_the_watermark_at_the_sync() -> None:
    log = Log(durable=True)
    partition = partition_over(log)
    fetcher = Fetcher()
    partition.fetch_waiters[fetcher] = None
    log.end_offset = log.written_offset = 5
    told = codes(partition, 5)
    partition.on_written()
    assert (partition.high_watermark, told, fetcher.calls) == (0, [[]], 0)
    log.synced_offset = 5
    partition.on_synced()
    assert (partition.high_watermark, told, fetcher.calls) == (5, [[ErrorCode.NONE]], 1)


def test_followers_hear_of_the_watermark_without_being_woken() -> None:
    log = Log(durable=True)
    partition = partition_over(log)
    follower = Fetcher()
    partition.follower_waiters[follower] = None
    log.end_offset = log.written_offset = log.synced_offset = 5
    for _ in range(2):
        partition.on_synced()
    assert (partition.high_watermark, follower.calls, follower.watermarks) == (5, 0, 1)


def test_a_page_cache_log_moves_the_watermark_at_the_write() -> None:
    log = Log(durable=False)
    partition = partition_over(log)
    log.end_offset = 3
    told = codes(partition, 3)
    log.written_offset = 3
    partition.on_written()
    assert (partition.high_watermark, told) == (3, [[ErrorCode.NONE]])


def test_a_wait_for_a_committed_offset_completes_at_once() -> None:
    log = Log(durable=True)
    log.end_offset = log.written_offset = log.synced_offset = 7
    partition = partition_over(log)
    assert partition.high_watermark == 7
    assert codes(partition, 7) == [[ErrorCode.NONE]]


def test_the_watermark_never_moves_back() -> None:
    log = Log(durable=True)
    log.end_offset = log.written_offset = log.synced_offset = 7
    partition = partition_over(log)
    log.synced_offset = 5
    partition.on_synced()
    assert partition.high_watermark == 7


def test_a_failed_write_fails_what_was_cut_off_and_keeps_what_stands() -> None:
    log = Log(durable=True)
    partition = partition_over(log)
    log.end_offset = 9
    told = codes(partition, 4, 9)
    log.end_offset = log.written_offset = 4
    partition.on_failed(ErrorCode.KAFKA_STORAGE_ERROR)
    assert told == [[], [ErrorCode.KAFKA_STORAGE_ERROR]]
    log.synced_offset = 4
    partition.on_synced()
    assert told == [[ErrorCode.NONE], [ErrorCode.KAFKA_STORAGE_ERROR]]


def test_a_failed_sync_fails_everyone_who_waits() -> None:
    log = Log(durable=True)
    partition = partition_over(log)
    log.end_offset = log.written_offset = 9
    told = codes(partition, 4, 9)
    fetcher = Fetcher()
    partition.fetch_waiters[fetcher] = None
    log.offline = True
    partition.on_failed(ErrorCode.KAFKA_STORAGE_ERROR)
    assert told == [[ErrorCode.KAFKA_STORAGE_ERROR], [ErrorCode.KAFKA_STORAGE_ERROR]]
    assert fetcher.calls == 1


class Waiter:
    def __init__(self, deadline_ms: int) -> None:
        self.deadline_ms = deadline_ms
        self.told: list[tuple[Any, ErrorCode]] = []

    def settled(self, part: Any, code: ErrorCode) -> None:
        self.told.append((part, code))


def test_only_an_expired_waiter_times_out() -> None:
    log = Log(durable=True)
    log.end_offset = 9
    partition = partition_over(log)
    early = Waiter(100)
    late = Waiter(200)
    written = Waiter(100)
    partition.wait_committed(9, early, "early")
    partition.wait_committed(9, late, "late")
    partition.wait_written(9, written, "written")
    partition.expire(100)
    assert early.told == [("early", ErrorCode.REQUEST_TIMED_OUT)]
    assert written.told == [("written", ErrorCode.REQUEST_TIMED_OUT)]
    assert late.told == []
    log.written_offset = log.synced_offset = 9
    partition.on_synced()
    assert late.told == [("late", ErrorCode.NONE)]


def test_closing_a_partition_fails_its_waiters() -> None:
    log = Log(durable=True)
    log.end_offset = 2
    partition = partition_over(log)
    told = codes(partition, 2)
    partition.close(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    assert told == [[ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]]


def test_a_coordinators_append_is_refused_as_an_exception() -> None:
    log = Log(durable=True)
    partition = partition_over(log)
    assert partition.append(b"batch") == 0
    log.refuses = Refusal(ErrorCode.KAFKA_STORAGE_ERROR, "disk full")
    with pytest.raises(KafkaError, match="disk full"):
        partition.append(b"batch")


class Failing:
    """Somebody who waits and has a bug."""

    deadline_ms = 100

    def settled(self, part: Any, code: ErrorCode) -> None:
        raise RuntimeError("bug")

    def advanced(self, partition: Any) -> None:
        raise RuntimeError("bug")


def test_a_failing_waiter_does_not_keep_others_from_their_results(caplog: pytest.LogCaptureFixture) -> None:
    log = Log(durable=True)
    log.end_offset = 9
    partition = partition_over(log)
    committed, written, expired, closed = (Waiter(200) for _ in range(4))
    fetcher = Fetcher()
    partition.fetch_waiters = {Failing(): None, fetcher: None}
    for end, who in ((3, Failing()), (3, committed), (9, expired)):
        partition.wait_committed(end, who, None)
    partition.wait_written(3, Failing(), None)
    partition.wait_written(3, written, None)
    log.written_offset = log.synced_offset = 3
    partition.on_written()
    partition.on_synced()
    assert [who.told for who in (written, committed)] == [[(None, ErrorCode.NONE)]] * 2
    assert fetcher.calls == 1
    partition.wait_committed(9, Failing(), None)
    partition.expire(200)
    assert expired.told == [(None, ErrorCode.REQUEST_TIMED_OUT)]
    partition.wait_committed(9, Failing(), None)
    partition.wait_committed(9, closed, None)
    partition.close(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert closed.told == [(None, ErrorCode.NOT_LEADER_OR_FOLLOWER)]
    assert "a delayed operation on orders-0 failed" in caplog.text


def test_a_waiter_for_a_lower_offset_is_not_held_up_by_an_earlier_waiter() -> None:
    """The retry of an early batch comes after a late batch, and the late one fails."""
    log = Log(durable=True)
    log.end_offset = 9
    partition = partition_over(log)
    late = Waiter(200)
    retry = Waiter(200)
    partition.wait_committed(9, late, None)
    partition.wait_committed(4, retry, None)
    log.synced_offset = 4
    partition.on_synced()
    assert (retry.told, late.told) == ([(None, ErrorCode.NONE)], [])
    log.synced_offset = 9
    partition.on_synced()
    assert late.told == [(None, ErrorCode.NONE)]


def test_a_wait_that_is_added_in_a_callback_completes_at_its_own_offset() -> None:
    log = Log(durable=True)
    log.end_offset = 2
    partition = partition_over(log)
    told: list[ErrorCode] = []

    def again(_code: ErrorCode) -> None:
        log.end_offset = 3
        partition.when_committed(3, told.append)

    partition.when_committed(2, again)
    log.written_offset = log.synced_offset = 2
    partition.on_synced()
    assert told == []
    log.synced_offset = 3
    partition.on_synced()
    assert told == [ErrorCode.NONE]


def deletable(**changes: Any) -> Partition:
    log = Log(durable=True)
    log.end_offset = 9
    log.written_offset = 9
    log.synced_offset = 7
    log.config = LogConfig(**changes)
    return partition_over(log)


def test_records_below_the_watermark_can_be_deleted() -> None:
    partition = deletable()
    assert partition.delete_records(3) == 3
    assert partition.delete_records(1) == 3
    assert partition.delete_records(8) is ErrorCode.OFFSET_OUT_OF_RANGE
    assert partition.delete_records(-2) is ErrorCode.OFFSET_OUT_OF_RANGE
    assert partition.delete_records(-1) == 7
    assert partition.log.start_offset == 7


def test_records_of_compacted_internal_and_offline_logs_cannot_be_deleted() -> None:
    assert deletable(cleanup_policy=("compact",)).delete_records(1) is ErrorCode.POLICY_VIOLATION
    assert deletable(cleanup_policy=("compact", "delete")).delete_records(1) == 1
    assert deletable(cleanup_policy=()).delete_records(1) == 1
    internal = deletable()
    internal.internal = True
    assert internal.delete_records(1) is ErrorCode.INVALID_TOPIC_EXCEPTION
    offline = deletable()
    offline.log.offline = True
    assert offline.delete_records(1) is ErrorCode.KAFKA_STORAGE_ERROR


class Overseer:
    """A broker whose followers are patient."""

    now_ms = 0
    isr_timeouts = IsrTimeouts(1000, 1000)

    def __init__(self) -> None:
        self.proposed: list[IsrChange] = []

    def propose(self, _partition: Partition, change: IsrChange) -> None:
        self.proposed.append(change)


def led_with_followers(state: PartitionImage, committed: int, *, min_isr: int = 1) -> tuple[Partition, Overseer]:
    """A partition with three records that this broker leads from now on."""
    rig = LogRig()
    log = rig.log("orders", 0, LogConfig(min_insync_replicas=min_isr))
    for value in (b"a", b"b", b"c"):
        append(log, [value], 3)
    rig.settle()
    partition = Partition(log, 4, internal=True)
    overseer = Overseer()
    partition.start_replication(IsrState(1, state, log.end_offset, 0, lambda _id, _epoch: True), overseer, committed)
    return partition, overseer


def test_a_coordinator_begins_with_all_that_the_last_leader_may_have_acknowledged() -> None:
    partition, _ = led_with_followers(
        PartitionImage(leader=1, leader_epoch=4, partition_epoch=9, replicas=(1, 2), isr=(1,)), 2, min_isr=2
    )
    assert (partition.high_watermark, partition.stalled) == (2, True)
    assert len(list(partition.batches())) == 3


def test_a_fetch_with_an_old_broker_epoch_is_ignored() -> None:
    partition, overseer = led_with_followers(
        PartitionImage(leader=1, leader_epoch=4, partition_epoch=9, replicas=(1, 2), isr=(1, 2)), 0
    )
    partition.fetched_by(follower=2, broker_epoch=22, offset=3, start_offset=0)
    assert partition.high_watermark == 3
    partition.fetched_by(follower=2, broker_epoch=21, offset=1, start_offset=0)
    assert overseer.proposed == []
    partition.fetched_by(follower=2, broker_epoch=23, offset=1, start_offset=0)
    assert [change.isr for change in overseer.proposed] == [(1,)]


@pytest.mark.parametrize("known", [0, 1], ids=["a new producer", "a known one"])
def test_batches_after_a_failed_write_get_its_storage_error(known: int) -> None:
    rig = LogRig()
    refused = RejectedBatches()
    log = rig.log()
    partition = Partition(log, 0, internal=False, refused=refused)
    append(log, [b"x"], sender=Sender(7 if known else 8, 0, 0))
    rig.settle()
    for sequence in (known, known + 1):
        append(log, [b"x"], sender=Sender(7, 0, sequence))
    rig.files.fail("writev", OSError(errno.ENOMEM, "no memory"))
    rig.turn()
    later = make_batch(sender=Sender(7, 0, known + 2))
    for topic in (partition.topic, partition.topic_id):
        found = refused.cause(later, log.producers) if known else refused.problem(topic, 0, later, log.producers)
        assert found is not None
        assert found.code is ErrorCode.KAFKA_STORAGE_ERROR
