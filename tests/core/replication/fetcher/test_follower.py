"""What becomes of a leader's answers for one partition."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.log.config import LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.protocol.messages.fetch import EpochEndOffset, PartitionData
from moldau.core.replication.fetcher.follower import Follower
from tests.support.log.log_batches import make_batch
from tests.support.log.log_rig import TOPIC_ID, LogRig, append, stored


class Copy:
    """A follower over a log in memory."""

    def __init__(self, config: LogConfig | None = None) -> None:
        self.rig = LogRig()
        self.settled = 0
        self.follower = Follower(self.rig.log(config=config), 2, 5, internal=False, committed=0, renew=self.renew)
        self.follower.on_settled = self.heard

    def heard(self, follower: Follower) -> None:
        assert follower is self.follower
        self.settled += 1

    def renew(self, follower: Follower, offset: int) -> PartitionLog:
        self.rig.directory.delete_log("orders", 0)
        fresh = self.rig.directory.create_log("orders", 0, TOPIC_ID, follower.log.config)
        fresh.begin_at(offset)
        return fresh


def batches(count: int, epoch: int = 5) -> list[bytes]:
    """What a leader has."""
    rig = LogRig()
    for _ in range(count):
        append(rig.log(), [b"a", b"b"], epoch)
    rig.settle()
    return stored(rig.log())


def data(records: bytes = b"", committed: int = 0, start: int = 0) -> PartitionData:
    return PartitionData(0, high_watermark=committed, log_start_offset=start, records=records)


def test_records_are_taken_and_settled_once_they_are_on_the_disk() -> None:
    copy = Copy()
    follower = copy.follower
    asked = follower.ask(100)
    assert (asked.fetch_offset, asked.last_fetched_epoch, asked.current_leader_epoch) == (0, -1, 5)
    given = batches(2)
    assert follower.take(data(b"".join(given), committed=2)) is None
    assert (follower.settled, follower.high_watermark) == (False, 0)
    copy.rig.turn()
    assert (follower.settled, follower.high_watermark, copy.settled) == (False, 2, 0)
    copy.rig.settle()
    assert (follower.settled, copy.settled) == (True, 1)
    assert stored(follower.log) == given
    asked = follower.ask(100)
    assert (asked.fetch_offset, asked.last_fetched_epoch) == (4, 5)


def test_the_watermark_comes_from_the_leader_and_never_beyond_the_own_log() -> None:
    copy = Copy()
    copy.follower.take(data(batches(1)[0], committed=50))
    copy.rig.settle()
    assert copy.follower.high_watermark == 2
    copy.follower.take(data(committed=1))
    assert copy.follower.high_watermark == 2


def test_the_log_begins_where_the_leaders_does() -> None:
    copy = Copy()
    copy.follower.take(data(b"".join(batches(3)), committed=6))
    copy.rig.settle()
    copy.follower.take(data(committed=6, start=4))
    assert copy.follower.log.start_offset == 4


def test_the_log_begins_where_the_leaders_does_once_its_records_are_written() -> None:
    """The leader says it once. Whoever deletes records waits for it."""
    copy = Copy()
    copy.follower.take(data(b"".join(batches(3)), committed=6, start=4))
    assert copy.follower.log.start_offset == 0
    copy.rig.settle()
    assert copy.follower.log.start_offset == 4


def test_records_that_the_leader_lacks_are_truncated() -> None:
    copy = Copy()
    copy.follower.take(data(b"".join(batches(3)), committed=2))
    copy.rig.settle()
    answer = data(committed=2)
    answer.diverging_epoch = EpochEndOffset(5, 4)
    assert copy.follower.take(answer) is None
    assert (copy.follower.log.end_offset, copy.follower.high_watermark) == (4, 2)
    copy.follower.truncate_to(0)
    assert (copy.follower.log.end_offset, copy.follower.high_watermark) == (0, 0)


@pytest.mark.parametrize(("is_resumed", "first", "end"), [(True, 2, 0), (True, 1, 8), (False, 2, 8)])
def test_a_copy_under_a_new_leader_begins_again_at_a_compacted_range(is_resumed, first, end) -> None:
    copy = Copy()
    given = batches(4)
    copy.follower.take(data(given[0], committed=8))
    copy.rig.settle()
    copy.follower.is_resumed = is_resumed
    assert copy.follower.take(data(b"".join(given[first:]), committed=8)) is None
    copy.rig.settle()
    assert copy.follower.log.end_offset == end
    assert copy.follower.take(data(b"".join(given[2:]) if end == 0 else b"", committed=8)) is None
    assert copy.follower.log.end_offset == 8


def test_a_log_begins_anew_within_a_batch() -> None:
    """The leader's log begins at offset 3, in the middle of its oldest batch."""
    copy = Copy()
    copy.follower.reset(3)
    assert copy.follower.ask(1).fetch_offset == 3
    given = batches(3)[1:]
    assert copy.follower.take(data(b"".join(given), committed=6, start=3)) is None
    copy.rig.settle()
    copy.follower.take(data(committed=6, start=3))
    assert (copy.follower.log.start_offset, copy.follower.log.end_offset) == (3, 6)
    assert stored(copy.follower.log) == given
    copy.rig.crash()
    log = copy.rig.log()
    assert (log.segments[0].base_offset, log.end_offset) == (2, 6)


def test_a_log_whose_records_are_all_deleted_begins_anew_within_a_batch() -> None:
    """Its last batch ended at offset 3. The leader, of another epoch, has one there that goes on."""
    copy = Copy()
    append(copy.follower.log, [b"a", b"b", b"c"], 4)
    copy.rig.settle()
    copy.follower.log.advance_start_offset(3)
    given = batches(3)[1:]
    assert copy.follower.take(data(b"".join(given), committed=6, start=3)) is None
    copy.rig.settle()
    copy.follower.take(data(committed=6, start=3))
    assert (copy.follower.log.start_offset, copy.follower.log.end_offset) == (3, 6)
    assert stored(copy.follower.log) == given


def test_a_refusal_keeps_the_position() -> None:
    copy = Copy()
    refusal = copy.follower.take(data(batches(2)[1][:-1] + b"?"))
    assert refusal is not None
    assert refusal.code is ErrorCode.CORRUPT_MESSAGE
    assert copy.follower.ask(1).fetch_offset == 0


def test_an_emptied_log_restarts_if_the_leader_lacks_its_epoch() -> None:
    copy = Copy()
    copy.follower.take(data(b"".join(batches(3, epoch=4)), committed=6, start=6))
    copy.rig.settle()
    answer = data(committed=20, start=2)
    answer.diverging_epoch = EpochEndOffset(3, 10)
    copy.follower.take(answer)
    asked = copy.follower.ask(100)
    assert (asked.fetch_offset, asked.last_fetched_epoch) == (2, -1)


def test_a_closed_follower_stops_listening_to_its_log() -> None:
    copy = Copy()
    copy.follower.close()
    assert copy.follower.log.listener is None
    assert copy.follower.closed
    assert copy.follower.log.append(make_batch(), 6) == 0
    copy.rig.settle()
    assert copy.settled == 0


def test_a_log_that_starts_after_the_diverging_offset_is_reset() -> None:
    copy = Copy()
    copy.follower.take(data(b"".join(batches(3)), committed=6))
    copy.rig.settle()
    copy.follower.log.advance_start_offset(4)
    answer = data(start=1)
    answer.diverging_epoch = EpochEndOffset(4, 2)
    assert copy.follower.take(answer) is None
    copy.rig.settle()
    log = copy.follower.log
    assert (log.start_offset, log.end_offset, copy.follower.high_watermark) == (1, 1, 1)
