"""One request after the other, and what follows from the answers."""

from __future__ import annotations

import errno
from collections import deque
from collections.abc import Callable
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.log import async_truncation
from moldau.core.log.config import PAGE_CACHE, LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.fetch import (
    EpochEndOffset,
    FetchableTopicResponse,
    FetchRequest,
    FetchResponse,
    PartitionData,
)
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from moldau.core.replication.config import ReplicationConfig
from moldau.core.replication.fetcher.follower import Follower
from moldau.core.replication.fetcher.replica_fetcher import FetchingBroker, ReplicaFetcher
from moldau.core.replication.throttle import ReplicationThrottle
from tests.support.log.log_rig import TOPIC_ID, LogRig, append, stored

SESSION = 77


class Copies:
    """A stream of partitions whose leader is the test."""

    def __init__(self) -> None:
        self.rig = LogRig()
        self.throttle = ReplicationThrottle()
        self.sent: deque[tuple[Any, Callable[[Any], None]]] = deque()
        reader = FetchingBroker(3, lambda: 42, self.rig.clock.monotonic_ms)
        self.stream = ReplicaFetcher(
            2,
            lambda request, then, _timeout: self.sent.append((request, then)),
            reader,
            ReplicationConfig(),
            lambda follower: None if follower.caught_up else self.throttle,
        )

    def follow(self, index: int = 0, config: LogConfig | None = None) -> Follower:
        follower = Follower(self.rig.log("orders", index, config), 2, 5, internal=False, committed=0, renew=self.renew)
        self.stream.add(follower)
        self.stream.maybe_fetch()
        return follower

    def renew(self, follower: Follower, offset: int) -> PartitionLog:
        self.rig.directory.delete_log("orders", follower.index)
        fresh = self.rig.directory.create_log("orders", follower.index, TOPIC_ID, follower.log.config)
        fresh.begin_at(offset)
        return fresh

    def request(self) -> FetchRequest:
        """The one that waits for an answer."""
        ((request, _),) = self.sent
        assert isinstance(request, FetchRequest)
        return request

    def asked(self) -> dict[int, int]:
        """The partitions that it names, with their positions."""
        return {part.partition: part.fetch_offset for topic in self.request().topics for part in topic.partitions}

    def answer(self, *parts: PartitionData, code: int = 0) -> None:
        _, then = self.sent.popleft()
        then(
            FetchResponse(
                error_code=code,
                session_id=SESSION,
                responses=[FetchableTopicResponse(topic_id=TOPIC_ID, partitions=list(parts))],
            )
        )

    def wait(self, ms: int) -> None:
        self.rig.clock.advance(ms)
        self.stream.tick(self.rig.clock.monotonic_ms())


def batch() -> bytes:
    rig = LogRig()
    append(rig.log(), [b"value"], 5)
    rig.settle()
    return stored(rig.log())[0]


def later_batch() -> bytes:
    """The one behind `batch`."""
    rig = LogRig()
    for _ in range(2):
        append(rig.log(), [b"value"], 5)
    rig.settle()
    return stored(rig.log())[1]


def data(index: int = 0, records: bytes = b"", code: int = 0) -> PartitionData:
    return PartitionData(index, code, 0, log_start_offset=0, records=records)


def test_the_next_request_leaves_once_the_last_records_are_on_the_disk() -> None:
    copies = Copies()
    copies.follow()
    request = copies.request()
    state = request.replica_state
    assert (state.replica_id, state.replica_epoch, request.session_id, request.session_epoch) == (3, 42, 0, 0)
    assert copies.asked() == {0: 0}
    copies.answer(data(records=batch()))
    assert not copies.sent
    copies.rig.turn()
    assert not copies.sent, "written, and not synced yet"
    copies.rig.settle()
    assert copies.asked() == {0: 1}
    assert (copies.request().session_id, copies.request().session_epoch) == (SESSION, 1)


def test_a_page_cache_topic_is_acknowledged_once_written_and_survives_a_kill() -> None:
    copies = Copies()
    follower = copies.follow(config=LogConfig(durability=PAGE_CACHE))
    copies.answer(data(records=batch()))
    assert not copies.sent, "the next fetch would acknowledge a record that is only in memory"
    copies.rig.turn()
    assert copies.asked() == {0: 1}
    assert follower.log.synced_offset == 0
    copies.rig.kill()
    assert stored(copies.rig.log()) == [batch()]


def test_a_position_is_named_again_when_the_leader_may_have_another_one() -> None:
    copies = Copies()
    follower = copies.follow()
    copies.stream.repeat(follower)
    copies.answer(data())
    assert copies.asked() == {0: 0}
    copies.answer(data())
    assert copies.asked() == {}


def test_partitions_without_news_are_not_named_again() -> None:
    copies = Copies()
    copies.follow(0)
    copies.follow(1)
    copies.answer(data(0))
    assert copies.asked() == {1: 0}
    copies.answer(data(0), data(1))
    assert copies.asked() == {}
    copies.answer()
    assert copies.asked() == {}


def test_a_new_partition_does_not_wait_for_the_request_that_is_out() -> None:
    copies = Copies()
    copies.follow(0)
    copies.follow(1)
    assert len(copies.sent) == 1, "the leader has not said yet whether there is a session"
    copies.answer(data(0))
    assert copies.asked() == {1: 0}
    copies.follow(2)
    copies.follow(3)
    assert len(copies.sent) == 2, "two at most"
    copies.answer(data(1))
    assert len(copies.sent) == 2
    epochs = [request.session_epoch for request, _ in copies.sent]
    assert epochs == [2, 3]
    copies.sent.popleft()[1](RequestFailure.LOST)
    copies.sent.popleft()[1](RequestFailure.LOST)
    copies.wait(60)
    assert copies.asked() == {0: 0, 1: 0, 2: 0, 3: 0}


def test_a_response_for_a_replaced_follower_is_dropped() -> None:
    """A replica was taken away and given back: its log is empty, and the leader still answers the old question."""
    copies = Copies()
    copies.follow(0)
    copies.answer(data(0, batch()))
    copies.rig.settle()
    old = copies.stream._followers[TOPIC_ID, 0]
    copies.stream.remove(old)
    copies.rig.directory.delete_log("orders", 0)
    copies.rig.settle()
    fresh = copies.follow(0)
    assert len(copies.sent) == 2
    copies.answer(data(0, later_batch()))
    assert fresh.log.end_offset == 0
    assert copies.asked() == {0: 0}


def test_partitions_come_and_go_while_a_request_is_out() -> None:
    copies = Copies()
    first = copies.follow(0)
    copies.follow(1)
    copies.stream.remove(first)
    copies.answer(data(0, batch()))
    assert first.log.end_offset == 0
    assert copies.asked() == {1: 0}
    assert [gone.partitions for gone in copies.request().forgotten_topics_data] == [[0]]


def test_the_answer_to_an_older_position_is_dropped() -> None:
    copies = Copies()
    first = copies.follow(0)
    copies.stream.remove(first)
    append(first.log, [b"as leader"], 6)
    copies.rig.settle()
    copies.follow(0)
    copies.answer(data(0, batch()))
    assert copies.asked() == {0: 1}


@pytest.mark.parametrize("failure", [RequestFailure.REFUSED, RequestFailure.TIMED_OUT, ErrorCode.UNKNOWN_SERVER_ERROR])
def test_after_a_failure_it_backs_off_and_sends_a_full_fetch(failure: RequestFailure | ErrorCode) -> None:
    copies = Copies()
    copies.follow()
    copies.answer(data())
    assert copies.asked() == {}
    if isinstance(failure, RequestFailure):
        copies.sent.popleft()[1](failure)
    else:
        copies.answer(code=failure)
    copies.wait(10)
    assert not copies.sent
    copies.wait(50)
    assert copies.asked() == {0: 0}
    assert copies.request().session_epoch == 0


def test_a_session_that_the_leader_forgot_is_begun_anew_at_once() -> None:
    copies = Copies()
    copies.follow()
    copies.answer(data())
    copies.answer(code=ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
    assert copies.asked() == {0: 0}
    copies.answer(code=ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
    assert not copies.sent, "but not for ever"


def test_a_partition_with_an_error_waits_and_the_others_go_on() -> None:
    copies = Copies()
    copies.follow(0)
    copies.answer(data(0))
    copies.follow(1)
    copies.answer(data(0, code=ErrorCode.NOT_LEADER_OR_FOLLOWER))
    assert copies.asked() == {1: 0}
    copies.answer(data(1))
    copies.answer()
    copies.wait(60)
    copies.answer()
    assert copies.asked() == {0: 0}


def test_a_broken_batch_is_asked_for_again() -> None:
    copies = Copies()
    copies.follow()
    copies.answer(data(records=batch()[:-1] + b"?"))
    assert not copies.sent
    copies.wait(60)
    assert copies.asked() == {0: 0}


def test_a_throttled_partition_waits_until_there_is_room_again() -> None:
    copies = Copies()
    copies.throttle.rate = 1000
    copies.follow()
    records = batch()
    copies.answer(PartitionData(0, high_watermark=9, log_start_offset=0, records=records))
    copies.rig.settle()
    assert not copies.sent
    copies.wait(len(records) - 1)
    assert not copies.sent
    copies.wait(1)
    assert copies.asked() == {0: 1}


def offsets(offset: int, code: int = 0) -> ListOffsetsResponse:
    part = ListOffsetsPartitionResponse(0, code, offset=offset)
    return ListOffsetsResponse(topics=[ListOffsetsTopicResponse("orders", [part])])


def test_a_leader_that_begins_later_has_the_log_begin_anew() -> None:
    copies = Copies()
    follower = copies.follow()
    copies.answer(data(code=ErrorCode.OFFSET_OUT_OF_RANGE))
    for timestamp, offset in ((-1, 90), (-2, 30)):
        request, then = copies.sent.popleft()
        assert isinstance(request, ListOffsetsRequest)
        assert (request.replica_id, request.topics[0].partitions[0].timestamp) == (3, timestamp)
        then(offsets(offset))
    assert (follower.log.start_offset, follower.log.end_offset) == (30, 30)
    assert copies.asked() == {0: 30}


def test_a_leader_that_ends_earlier_has_the_log_cut() -> None:
    copies = Copies()
    log = copies.rig.log()
    for _ in range(3):
        append(log, [b"value"], 4)
    copies.rig.settle()
    copies.follow()
    copies.answer(data(code=ErrorCode.OFFSET_OUT_OF_RANGE))
    for offset in (1, 0):
        copies.sent.popleft()[1](offsets(offset))
    assert log.end_offset == 1
    copies.rig.settle()
    assert copies.asked() == {0: 1}


def test_others_are_copied_while_a_long_log_is_cut(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(async_truncation, "LONG_BYTES", -1)
    copies = Copies()
    log = copies.rig.log()
    for _ in range(3):
        append(log, [b"value"], 4)
    copies.rig.settle()
    follower = copies.follow()
    copies.answer(PartitionData(0, 0, 0, diverging_epoch=EpochEndOffset(4, 1)))
    assert (follower.paused, list(copies.sent)) == (True, [])
    copies.follow(1)
    assert copies.asked() == {1: 0}
    copies.answer(data(1))
    copies.wait(10)
    assert (log.end_offset, copies.request().topics) == (3, [])
    copies.rig.settle()
    copies.wait(10)
    assert (log.end_offset, follower.paused) == (1, False)
    assert copies.sent.pop()[0].topics[0].partitions[0].fetch_offset == 1


def test_closing_a_follower_finishes_its_pending_truncation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(async_truncation, "LONG_BYTES", -1)
    copies = Copies()
    for _ in range(3):
        append(copies.rig.log(), [b"value"], 4)
    copies.rig.settle()
    follower = copies.follow()
    copies.answer(PartitionData(0, 0, 0, diverging_epoch=EpochEndOffset(4, 1)))
    copies.rig.background.run(1)  # the files are to be shortened next
    copies.stream.remove(follower)
    follower.close()
    assert (copies.rig.log().end_offset, follower.paused) == (1, False)


@pytest.mark.parametrize("outcome", [RequestFailure.LOST, offsets(-1), offsets(5, ErrorCode.FENCED_LEADER_EPOCH)])
def test_a_failed_offset_lookup_is_followed_by_a_new_fetch(outcome: Any) -> None:
    copies = Copies()
    copies.follow()
    copies.answer(data(code=ErrorCode.OFFSET_OUT_OF_RANGE))
    copies.sent.popleft()[1](outcome)
    assert not copies.sent
    copies.wait(60)
    assert copies.asked() == {0: 0}


def test_a_stream_without_partitions_is_idle_once_its_request_is_answered() -> None:
    copies = Copies()
    follower = copies.follow()
    copies.stream.remove(follower)
    assert (len(copies.stream), copies.stream.idle) == (0, False)
    copies.answer()
    assert copies.stream.idle
    assert not copies.sent


def test_a_log_whose_first_write_has_to_wait_is_asked_for_all_the_same() -> None:
    """Its name was that of a topic which the disk is about to forget."""
    copies = Copies()
    copies.rig.directory.writer.pause(copies.rig.log())
    copies.follow()
    assert copies.asked() == {0: 0}


def test_copying_continues_after_retention_drops_segments() -> None:
    """Retention comes while a request is out. What the leader sends then follows the log all the same."""
    copies = Copies()
    follower = copies.follow()
    copies.answer(data(0, batch()))
    copies.rig.settle()
    follower.log.drop_segments(1)
    copies.answer(data(0, later_batch()))
    if follower.log.end_offset == 1:
        copies.answer(data(0, later_batch()))
    copies.rig.settle()
    assert follower.log.end_offset == 2
    (part,) = copies.request().topics[0].partitions
    assert (part.fetch_offset, part.log_start_offset) == (2, 1)


def test_the_leader_hears_where_an_idle_log_begins_now() -> None:
    """Whoever deletes records waits until no replica has them any more."""
    copies = Copies()
    follower = copies.follow()
    copies.answer(data(0, batch()))
    copies.rig.settle()
    copies.answer(data())
    follower.log.drop_segments(1)
    copies.answer(data())
    (part,) = copies.request().topics[0].partitions
    assert (part.fetch_offset, part.log_start_offset) == (1, 1)


def test_an_offset_that_is_in_range_by_now_is_fetched_again() -> None:
    """It was beyond the leader's end, and more was written since."""
    copies = Copies()
    copies.follow()
    copies.answer(data(code=ErrorCode.OFFSET_OUT_OF_RANGE))
    for offset in (90, 0):
        copies.sent.popleft()[1](offsets(offset))
    assert copies.asked() == {0: 0}


def test_a_log_that_begins_behind_the_leaders_end_is_copied_from_the_beginning() -> None:
    """An unclean election: its records were deleted, and whoever leads now never had as many."""
    copies = Copies()
    copies.follow()
    copies.answer(data(code=ErrorCode.OFFSET_OUT_OF_RANGE))
    for offset in (90, 30):
        copies.sent.popleft()[1](offsets(offset))
    copies.answer(data(code=ErrorCode.OFFSET_OUT_OF_RANGE))
    for offset in (20, 10):
        copies.sent.popleft()[1](offsets(offset))
    assert copies.asked() == {0: 10}


def test_records_that_cannot_be_written_are_not_sent_again_at_once() -> None:
    copies = Copies()
    follower = copies.follow()
    copies.rig.files.fail("writev", OSError(errno.EDQUOT, "Disk quota exceeded"), times=2)
    for wait_ms in (50, 100):
        copies.answer(data(records=batch()))
        copies.rig.settle()
        copies.wait(wait_ms - 1)
        assert (follower.log.end_offset, list(copies.sent)) == (0, [])
        copies.wait(1)
        assert copies.asked() == {0: 0}
    copies.answer(data(records=batch()))
    copies.rig.settle()
    assert copies.asked() == {0: 1}


def test_a_throttled_partition_is_copied_at_its_rate_though_it_is_asked_for_now_and_then_only() -> None:
    copies = Copies()
    copies.throttle.rate = 10_000
    copies.follow()
    records = batch()
    copied = 0
    ms = 0
    while ms < 10_000:
        while copies.sent:
            following = copied.to_bytes(8, "big") + records[8:]
            copies.answer(PartitionData(0, high_watermark=9999, log_start_offset=0, records=following))
            copies.rig.settle()
            copied += 1
        copies.wait(100)
        ms += 100
    assert 95_000 < copied * len(records) < 115_000


def test_backoff_doubles_up_to_a_limit_also_for_unknown_error_codes() -> None:
    copies = Copies()
    follower = copies.follow()
    for backoff_ms in (50, 100, 200, 400, 800, 1000, 1000):
        copies.answer(PartitionData(0, error_code=30_000))
        assert follower.backoff_ms == backoff_ms
        copies.wait(backoff_ms)
    copies.answer(code=30_000)
    copies.wait(50)
    copies.answer(PartitionData(0))
    assert follower.backoff_ms == 0


def test_leader_offsets_are_ignored_if_the_log_has_grown_since_the_request() -> None:
    copies = Copies()
    follower = copies.follow()
    copies.answer(PartitionData(0, error_code=ErrorCode.OFFSET_OUT_OF_RANGE))
    append(follower.log, [b"fetched after a reassignment"])
    copies.rig.settle()
    while copies.sent and isinstance(copies.sent[0][0], ListOffsetsRequest):
        listed = ListOffsetsTopicResponse("orders", [ListOffsetsPartitionResponse(0, offset=0)])
        copies.sent.popleft()[1](ListOffsetsResponse(topics=[listed]))
    assert follower.log.end_offset == 1
