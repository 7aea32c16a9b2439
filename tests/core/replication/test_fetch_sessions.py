"""Fetch sessions against two short models: one that looks at every partition each time, one of who is evicted."""

from __future__ import annotations

from itertools import count
from typing import Any, NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.fetch import (
    EpochEndOffset,
    FetchPartition,
    FetchTopic,
    ForgottenTopic,
    PartitionData,
)
from moldau.core.replication.fetch_sessions import (
    EPOCH_MAX,
    EVICTION_MS,
    PARTITION_BYTES,
    SESSION_BYTES,
    FetchSession,
    FetchSessionCache,
    RequestedPartition,
    SessionPartition,
    next_epoch,
)
from tests.support.scale import examples

ROOM = 12  # bytes of one answer
NAMES = ("orders", "bills")
KEYS = [(name, index) for name in NAMES for index in range(3)]
Key = tuple[str, int]


class Hosted:
    """A partition that is nothing but what readers see of it."""

    def __init__(self) -> None:
        self.high_watermark = 0
        self.start = 0
        self.broken = False
        self.fetch_waiters: dict[Any, None] = {}

    def waiters_of(self, follower: int) -> dict[Any, None]:
        assert follower == -1
        return self.fetch_waiters

    def tell(self) -> None:
        for waiter in list(self.fetch_waiters):
            waiter.advanced(self)


def read(hosted: Hosted, asked: FetchPartition, room: int) -> PartitionData:
    offset = asked.fetch_offset
    if hosted.broken:
        return PartitionData(asked.partition, ErrorCode.KAFKA_STORAGE_ERROR, -1, records=b"")
    if not hosted.start <= offset <= hosted.high_watermark:
        return PartitionData(asked.partition, ErrorCode.OFFSET_OUT_OF_RANGE, -1, records=b"")
    records = b"x" * min(hosted.high_watermark - offset, max(room, 0))
    start = hosted.start
    return PartitionData(asked.partition, 0, hosted.high_watermark, log_start_offset=start, records=records)


Told = tuple[Key, int, int, int, int]  # place, error, high watermark, log start, bytes


def told(key: Key, answer: PartitionData) -> Told:
    return key, answer.error_code, answer.high_watermark, answer.log_start_offset, len(answer.records)


class Everything:
    """The model: KIP-227 as it is written. Each answer looks at all partitions, in order."""

    def __init__(self) -> None:
        self.asked: dict[Key, FetchPartition] = {}
        self.last: dict[Key, tuple[int, int]] = {}

    def answer(self, hosted: dict[Key, Hosted]) -> list[Told]:
        room = ROOM
        answers = []
        for key in list(self.asked):
            answer = read(hosted[key], self.asked[key], room)
            room -= len(answer.records)
            seen = (answer.high_watermark, answer.log_start_offset)
            if answer.records or answer.error_code or seen != self.last[key]:
                answers.append(told(key, answer))
                self.last[key] = (-1, seen[1]) if answer.error_code else seen
            if answer.records:  # it goes behind all others
                self.asked[key] = self.asked.pop(key)
        return answers


class Sessions(RuleBasedStateMachine):
    """A reader asks, partitions move; what it hears is what the model says."""

    @initialize()
    def begin(self) -> None:
        self.hosted = {key: Hosted() for key in KEYS}
        self.sessions = FetchSessionCache(10, 1 << 20, lambda size: bytes([1] * size))
        places: list[RequestedPartition] = [("orders", bytes(16), FetchPartition(0))]
        session = self.sessions.create(places, 0, by_id=False)
        assert session is not None
        self.session = session
        self.model = Everything()
        self._ask(("orders", 0), 0)
        self.looked = 0

    @rule(key=st.sampled_from(KEYS), records=st.integers(1, 20))
    def append(self, key: Key, records: int) -> None:
        self.hosted[key].high_watermark += records
        self.hosted[key].tell()

    @rule(key=st.sampled_from(KEYS), share=st.floats(0, 1))
    def delete(self, key: Key, share: float) -> None:
        hosted = self.hosted[key]
        hosted.start += int((hosted.high_watermark - hosted.start) * share)
        hosted.tell()

    @rule(key=st.sampled_from(KEYS))
    def break_or_mend(self, key: Key) -> None:
        self.hosted[key].broken = not self.hosted[key].broken
        self.hosted[key].tell()

    @rule(
        moves=st.dictionaries(st.sampled_from(KEYS), st.floats(0, 1.2), max_size=4),
        gone=st.lists(st.sampled_from(KEYS), max_size=2, unique=True),
    )
    def ask(self, moves: dict[Key, float], gone: list[Key]) -> None:
        offsets = {key: int(self.hosted[key].high_watermark * share) for key, share in moves.items()}
        topics = [
            FetchTopic(name, partitions=[FetchPartition(at, fetch_offset=o)]) for (name, at), o in offsets.items()
        ]
        forgotten = [ForgottenTopic(name, partitions=[index]) for name, index in gone]
        if not {*self.model.asked, *moves} - {*gone}:
            return  # it would end the session
        assert self.sessions.update(self.session, topics, forgotten, 1)
        for key, offset in offsets.items():
            self._ask(key, offset)
        for key in gone:
            self.model.asked.pop(key, None)
            self.model.last.pop(key, None)
        assert self._answer() == self.model.answer(self.hosted)
        assert self.sessions.partitions == len(self.model.asked)
        names = sum(len(name) for name, _ in self.model.asked)
        assert self.sessions.bytes_used == SESSION_BYTES + len(self.model.asked) * PARTITION_BYTES + names

    def _ask(self, key: Key, offset: int) -> None:
        asked = FetchPartition(key[1], fetch_offset=offset)
        if key in self.model.asked:
            self.model.asked[key] = asked
        else:
            self.model.asked[key] = asked
            self.model.last[key] = (-1, -1)

    def _answer(self) -> list[Told]:
        room = ROOM
        answers = []
        for part in self.session.due_in_order():
            part.partition = self.hosted[part.topic, part.asked.partition]
            answer = read(part.partition, part.asked, room)
            room -= len(answer.records)
            if self.session.must_send(part, answer):
                answers.append(told((part.topic, part.asked.partition), answer))
        return answers


TestSessions = Sessions.TestCase
TestSessions.settings = settings(max_examples=examples(15), stateful_step_count=25, deadline=None)


def made(sessions: FetchSessionCache, size: int, now_ms: int) -> FetchSession | None:
    return sessions.create([("t", bytes(16), FetchPartition(index)) for index in range(size)], now_ms, by_id=False)


def numbered() -> Any:
    numbers = count(1)
    return lambda size: next(numbers).to_bytes(size, "big")


class Kept(NamedTuple):
    """A session as the model of the cache sees it."""

    id: int
    size: int
    created_ms: int
    used_ms: int
    old: bool  # at its last use


def victim(kept: list[Kept], size: int, now_ms: int) -> int | None:
    """Kafka's rule: the one that was silent for longest if it is stale, else the smallest of the old ones."""
    silent = min(kept, key=lambda each: each.used_ms)
    if now_ms - silent.used_ms > EVICTION_MS:
        return silent.id
    old = [each for each in kept if each.old]
    least = min(old, key=lambda each: (each.size, each.id), default=None)
    return least.id if least is not None and size > least.size else None


@settings(max_examples=examples(40), deadline=None)
@given(st.lists(st.tuples(st.sampled_from("cccuur"), st.integers(0, 4), st.integers(0, 70_000)), max_size=40))
def test_sessions_are_evicted_as_in_a_model(steps: list[tuple[str, int, int]]) -> None:
    slots = 3
    sessions = FetchSessionCache(slots, 1 << 20, numbered())
    kept = dict[int, Kept]()
    now_ms = 0
    for what, number, later_ms in steps:
        now_ms += 1 + later_ms
        if what == "c":
            gone = victim(list(kept.values()), number, now_ms) if len(kept) == slots else None
            session = made(sessions, number, now_ms)
            assert (session is None) == (len(kept) == slots and gone is None)
            kept.pop(gone or 0, None)
            if session is not None:
                kept[session.id] = Kept(session.id, number, now_ms, now_ms, old=False)
        elif kept:
            chosen = list(kept)[number % len(kept)]
            if what == "r":
                sessions.remove(chosen)
                del kept[chosen]
                continue
            session = sessions.get(chosen)
            assert session is not None
            added = [FetchTopic("more", partitions=[FetchPartition(index) for index in range(number)])]
            assert sessions.update(session, added, [], now_ms) == bool(session.partitions)
            if not session.partitions:
                del kept[chosen]
                continue
            old = kept[chosen].old or now_ms - kept[chosen].created_ms > EVICTION_MS
            kept[chosen] = kept[chosen]._replace(size=len(session.partitions), used_ms=now_ms, old=old)
        assert {each.id for each in kept.values()} == {*sessions._sessions}
        assert sessions.partitions == sum(each.size for each in kept.values())


def test_a_request_goes_on_only_with_the_right_session_epoch_and_kind_of_topics() -> None:
    sessions = FetchSessionCache(1, 1 << 20, numbered())
    session = made(sessions, 1, 0)
    assert session is not None
    assert sessions.resume(session.id, 1, by_id=False) is session
    assert sessions.resume(session.id + 1, 1, by_id=False) == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    assert sessions.resume(session.id, 2, by_id=False) == ErrorCode.INVALID_FETCH_SESSION_EPOCH
    assert sessions.resume(session.id, 1, by_id=True) == ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR
    sessions.remove(session.id)
    assert sessions.resume(session.id, 1, by_id=False) == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    assert (len(sessions), sessions.partitions, sessions.bytes_used) == (0, 0, 0)


def test_epochs_begin_again_at_1() -> None:
    assert [next_epoch(epoch) for epoch in (1, 2, EPOCH_MAX - 1, EPOCH_MAX)] == [2, 3, EPOCH_MAX, 1]


def test_ids_are_positive_and_taken_once() -> None:
    numbers = iter([bytes(4), b"\xff" * 4, b"\x7f\xff\xff\xff", bytes([0, 0, 0, 7])])
    sessions = FetchSessionCache(3, 1 << 20, lambda _size: next(numbers))
    assert [session.id for session in (made(sessions, 1, 0), made(sessions, 1, 0)) if session] == [EPOCH_MAX, 7]


def test_a_cache_without_slots_creates_no_session() -> None:
    assert made(FetchSessionCache(0, 1 << 20, numbered()), 5, 0) is None


def test_a_session_beyond_the_memory_limit_is_rejected_or_removed() -> None:
    sessions = FetchSessionCache(100, 100_000, numbered())
    first = made(sessions, 50, 0)
    assert first is not None
    assert made(sessions, 100, 0) is None, "too large from the beginning"
    more = [FetchTopic("x" * 200, partitions=[FetchPartition(index) for index in range(200)])]
    assert not sessions.update(first, more, [], 0)
    assert first.partitions, "it was not emptied: it became too large"
    assert (len(sessions), sessions.bytes_used, sessions.partitions) == (0, 0, 0)


def test_stale_sessions_make_room() -> None:
    sessions = FetchSessionCache(100, 100_000, numbered())
    later_ms = EVICTION_MS + 1
    stale = made(sessions, 50, 0)
    other = made(sessions, 50, 1)
    assert stale is not None
    assert other is not None
    assert made(sessions, 30, later_ms - 1) is None
    assert made(sessions, 30, later_ms) is not None
    assert [sessions.get(each.id) is None for each in (stale, other)] == [True, False]
    more = [FetchTopic("more", partitions=[FetchPartition(index) for index in range(60)])]
    assert sessions.update(other, more, [], 2 * later_ms), "the one that grows does not go for itself"
    assert (len(sessions), sessions.evictions) == (1, 2)


def test_an_emptied_session_ends() -> None:
    sessions = FetchSessionCache(1, 1 << 20, numbered())
    session = made(sessions, 2, 0)
    assert session is not None
    assert sessions.update(session, [], [ForgottenTopic("t", partitions=[0, 0, 9])], 0)
    assert not sessions.update(session, [], [ForgottenTopic("t", partitions=[1])], 0)
    assert sessions.get(session.id) is None


def test_a_follower_is_told_a_watermark_that_moved_after_its_last_answer() -> None:
    session = made(FetchSessionCache(1, 1 << 20, numbered()), 1, 0)
    assert session is not None
    (part,) = session.due_in_order()
    part.partition = hosted = Hosted()
    assert session.must_send(part, read(hosted, part.asked, 0))
    assert session.due_in_order() == []
    hosted.high_watermark = 3  # nothing new to copy: nobody says `advanced`
    part.committed()
    assert session.due_in_order() == [part]
    assert session.must_send(part, read(hosted, part.asked, 0))


def test_removing_a_session_responds_to_its_waiter_and_stops_watching() -> None:
    sessions = FetchSessionCache(1, 1 << 20, numbered())
    heard = list[str]()
    session = made(sessions, 1, 0)
    assert session is not None
    (part,) = session.partitions.values()
    part.partition = Hosted()
    part.watch()

    class Waiter:
        def moved(self, part: SessionPartition) -> None:
            heard.append(f"moved {part.topic}")

        def replaced(self) -> None:
            heard.append("replaced")

        def answer(self) -> None:
            heard.append("answer")

    session.waiter = Waiter()
    part.partition.tell()
    part.partition.tell()
    assert heard == ["moved t"], "until it watches again"
    part.watch()
    sessions.remove(session.id)
    assert heard == ["moved t", "answer"]
    assert part.partition.fetch_waiters == {}


@pytest.mark.parametrize("diverging", [False, True])
def test_a_reader_of_another_log_is_told_so_each_time(diverging: bool) -> None:
    sessions = FetchSessionCache(1, 1 << 20, numbered())
    session = made(sessions, 1, 0)
    assert session is not None
    (part,) = session.partitions.values()
    part.partition = Hosted()
    end = EpochEndOffset(3, 0) if diverging else EpochEndOffset()
    answer = PartitionData(0, 0, 0, log_start_offset=0, diverging_epoch=end, records=b"")
    assert session.must_send(part, answer)
    assert session.must_send(part, answer) == diverging
    assert (part in session.due) == diverging


def follower_session(sessions: FetchSessionCache, size: int, now_ms: int = 0) -> FetchSession | None:
    places = [("t", bytes(16), FetchPartition(index)) for index in range(size)]
    return sessions.create(places, now_ms, by_id=False, privileged=True)


def test_followers_displace_the_smallest_consumers_but_not_each_other() -> None:
    sessions = FetchSessionCache(2, 1 << 20, numbered())
    large = made(sessions, 9, 0)
    assert large is not None
    assert made(sessions, 5, 0)
    assert follower_session(sessions, 1)
    assert sessions.get(large.id) is large
    assert follower_session(sessions, 1)
    assert follower_session(sessions, 9) is None
    assert follower_session(sessions, 9, EVICTION_MS + 1), "unused sessions expire"


def test_a_larger_consumer_does_not_evict_an_active_follower() -> None:
    sessions = FetchSessionCache(1, 1 << 20, numbered())
    follower = follower_session(sessions, 1)
    assert follower is not None
    sessions.update(follower, [], [], EVICTION_MS + 1)
    assert made(sessions, 9, EVICTION_MS + 1) is None


def test_a_follower_takes_the_memory_of_consumers_only_if_it_then_fits() -> None:
    sessions = FetchSessionCache(10, 2 * SESSION_BYTES + 10 * (PARTITION_BYTES + 1), numbered())
    assert made(sessions, 9, 0)
    assert follower_session(sessions, 20) is None
    follower = follower_session(sessions, 1)
    assert follower is not None
    assert sessions.evictions == 0
    assert sessions.update(follower, [FetchTopic("t", partitions=[FetchPartition(1)])], [], 0)
    assert sessions.bytes_used == follower.weight
