"""Fetch sessions (KIP-227): the broker keeps what a reader asked for, so that neither side has to repeat it.

Lives here: which sessions there are and who has to go for a new one, their epochs, the partitions of each, and which
of these have something to say. Pure: time and randomness are arguments. What never lives here: reading a log,
requests, waiting for bytes.

A partition of a session is *due* or quiet. It is due when the reader has just asked for it anew, when its last answer
held records or an error, or when something happened to it since; a quiet one is not looked at, however many there are:
it stands among the `fetch_waiters` of its partition and becomes due when that tells it to.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Protocol

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.fetch import FetchPartition, FetchTopic, ForgottenTopic, PartitionData

NO_SESSION = 0
FULL_EPOCH = 0  # names everything anew, and asks for a session
FINAL_EPOCH = -1  # no session, and the end of the one that is named
EPOCH_MAX = 0x7FFF_FFFF

UNHEARD = -2  # no epoch that a follower names

EVICTION_MS = 120_000  # a session that was not used for so long is stale; a younger one is not taken for its size
SESSION_BYTES = 1024  # about what they take in memory
PARTITION_BYTES = 800  # its key and its topic's name come on top of that

Key = tuple[str | bytes, int]  # topic name, or its id in sessions of version 13 and later; partition
Place = tuple[str, bytes, FetchPartition]  # topic name, topic id (one of the two), what is asked


class SessionWaiter(Protocol):
    """A fetch of the session that waits for bytes."""

    def moved(self, part: SessionPartition) -> None:
        """More may be readable of `part` now, or less; it no longer stands among its partition's waiters."""

    def replaced(self) -> None:
        """The session goes on with a later request."""

    def answer(self) -> None:
        """Answer with what there is: the session is about to end."""


class SessionPartition:
    """What the reader asked of one partition, and what it was told last. One of the partition's `fetch_waiters`."""

    __slots__ = (
        "asked",
        "high_watermark",
        "known_as",
        "log_start_offset",
        "partition",
        "session",
        "topic",
        "topic_id",
        "turn",
    )

    def __init__(self, session: FetchSession, topic: str, topic_id: bytes, asked: FetchPartition) -> None:
        self.session = session
        self.topic = topic
        self.topic_id = topic_id
        self.known_as = ""  # the name of the topic, once one with this id was found
        self.asked = asked
        self.high_watermark = -1
        self.log_start_offset = -1
        self.turn = 0  # its place in the order of answers
        self.partition: Any = None  # the hosted `Partition`, once it was found

    def watch(self) -> None:
        """Become due when the partition has news."""
        self.partition.waiters_of(self.session.follower)[self] = None

    def unwatch(self) -> None:
        if self.partition is not None:
            self.partition.waiters_of(self.session.follower).pop(self, None)

    def advanced(self, partition: Any) -> None:
        """The partition has news."""
        partition.waiters_of(self.session.follower).pop(self, None)
        session = self.session
        session.due[self] = None
        if session.waiter is not None:
            session.waiter.moved(self)

    def committed(self) -> None:
        """The high watermark moved on, which the next answer to the follower says."""
        self.session.due[self] = None


class FetchSession:
    """One reader's partitions. Made and ended by `FetchSessions`."""

    __slots__ = (
        "_turn",
        "alone",
        "by_id",
        "created_ms",
        "due",
        "epoch",
        "evictable",
        "follower",
        "follower_epoch",
        "id",
        "owner",
        "partitions",
        "rings_ms",
        "size",
        "used_ms",
        "waiter",
        "weight",
    )

    def __init__(self, session_id: int, now_ms: int, *, by_id: bool) -> None:
        self.id = session_id
        self.by_id = by_id
        self.owner = ""  # the principal that began it: nobody else may go on with it
        self.follower = -1  # the id of the broker that copies, or -1 for a consumer
        self.follower_epoch = -1  # the epoch of its registration, as its last request named it
        self.alone = 0  # answers in a row for which no second record came while the follower waited for one
        self.epoch = 1  # what the next request has to say
        self.created_ms = self.used_ms = now_ms
        self.evictable = False
        self.rings_ms = 0  # when its timer rings; 0: there is none
        self.size = 0  # partitions at its last use
        self.weight = SESSION_BYTES
        self.partitions: dict[Key, SessionPartition] = {}
        self.due: dict[SessionPartition, None] = {}
        self.waiter: SessionWaiter | None = None
        self._turn = 0

    def add(self, topic: str, topic_id: bytes, asked: FetchPartition) -> SessionPartition:
        """A partition that is not in it yet, behind all others."""
        part = SessionPartition(self, topic, topic_id, asked)
        name = topic_id if self.by_id else topic
        self.partitions[name, asked.partition] = part
        self.due[part] = None
        self._turn = part.turn = self._turn + 1
        self.weight += PARTITION_BYTES + len(name)
        return part

    def update(self, topics: list[FetchTopic], forgotten: list[ForgottenTopic]) -> None:
        """Take new positions, new partitions and what is to be forgotten."""
        partitions, due, by_id = self.partitions, self.due, self.by_id
        for topic in topics:
            name = topic.topic_id if by_id else topic.topic
            for asked in topic.partitions:
                part = partitions.get((name, asked.partition))
                if part is None:
                    self.add(topic.topic, topic.topic_id, asked)
                else:
                    part.asked = asked
                    due[part] = None
                    if self.follower >= 0:  # who asks anew drops the answer that is on its way
                        part.high_watermark = -1
        for gone in forgotten:
            name = gone.topic_id if by_id else gone.topic
            for index in gone.partitions:
                part = partitions.pop((name, index), None)
                if part is not None:
                    self.weight -= PARTITION_BYTES + len(name)
                    due.pop(part, None)
                    part.unwatch()

    def has_any(self, topics: list[FetchTopic]) -> bool:
        """Whether a partition of the session is among these."""
        partitions, by_id = self.partitions, self.by_id
        return any(
            (topic.topic_id if by_id else topic.topic, part.partition) in partitions
            for topic in topics
            for part in topic.partitions
        )

    def doubt(self) -> None:
        """The leader may not know all positions of the follower: they count again with its next request."""
        self.follower_epoch = UNHEARD

    def registered_as(self, follower_epoch: int) -> None:
        """A follower that registers anew goes on with its session: its old positions count for the new epoch too.

        So they do after `doubt`.
        """
        if follower_epoch != self.follower_epoch:
            self.follower_epoch = follower_epoch
            self.due = dict.fromkeys(self.partitions.values())

    def due_in_order(self) -> list[SessionPartition]:
        """What is due, in the order of answers."""
        due = self.due
        return sorted(due, key=_turn) if len(due) > 1 else list(due)

    def must_send(self, part: SessionPartition, answer: PartitionData) -> bool:
        """Whether `answer` has news for the reader, which counts as told then.

        What brought records goes behind all others, so that none starves. A partition that has nothing more to say
        becomes quiet.
        """
        changed = False
        if answer.high_watermark != part.high_watermark:
            part.high_watermark = answer.high_watermark
            changed = True
        if answer.log_start_offset != part.log_start_offset:
            part.log_start_offset = answer.log_start_offset
            changed = True
        if answer.error_code or answer.diverging_epoch.epoch >= 0:
            part.high_watermark = -1  # told again when the error is gone, or the reader's log was cut
            return True
        if answer.records:
            self._turn = part.turn = self._turn + 1
            return True
        if answer.preferred_read_replica >= 0:
            return True
        part.watch()
        end_offset = answer.high_watermark if self.follower < 0 else part.partition.log.written_offset
        if part.asked.fetch_offset >= end_offset:
            self.due.pop(part, None)
        return changed

    def gave_records(self, part: SessionPartition, high_watermark: int, log_start_offset: int) -> None:
        """What `must_send` does for an answer that holds records of one partition only."""
        part.high_watermark, part.log_start_offset = high_watermark, log_start_offset
        self._turn = part.turn = self._turn + 1

    @property
    def fresh(self) -> bool:
        """The answer that begins it is its only one so far."""
        return self.epoch == 1

    def send_again(self, topic: str, topic_id: bytes, index: int) -> None:
        """The reader did not get what `must_send` said it has to hear of a partition: it hears it next time."""
        part = self.partitions.get((topic_id if self.by_id else topic, index))
        if part is not None:
            part.high_watermark = -1
            self.due[part] = None

    def close(self) -> None:
        """Nobody will ask for it any more."""
        for part in self.partitions.values():
            part.unwatch()


class FetchSessions:
    """The sessions of one broker: at most `slots`, and at most `bytes_max` of memory."""

    def __init__(self, slots: int, bytes_max: int, random: Callable[[int], bytes]) -> None:
        self._slots = slots
        self._bytes_max = bytes_max
        self._random = random
        self._sessions: OrderedDict[int, FetchSession] = OrderedDict()  # the one used last stands last
        self._smallest_evictable = 0  # no session that may go for its size is smaller
        self.bytes_used = 0
        self.partitions = 0
        self.evictions = 0

    def __len__(self) -> int:
        return len(self._sessions)

    def get(self, session_id: int) -> FetchSession | None:
        return self._sessions.get(session_id)

    def remove(self, session_id: int) -> None:
        """End a session, if there is one of that id. A fetch of it that waits is answered."""
        session = self._sessions.pop(session_id, None)
        if session is not None:
            self.bytes_used -= session.weight
            self.partitions -= session.size
            if session.waiter is not None:
                session.waiter.answer()
            session.close()

    def create(self, places: list[Place], now_ms: int, *, by_id: bool) -> FetchSession | None:
        """A session of these partitions, named once each and in their order; None when there is no room."""
        size = len(places)
        weight = SESSION_BYTES + size * PARTITION_BYTES + sum(len(name or topic_id) for name, topic_id, _ in places)
        if not self._fits(weight, now_ms) or not self._has_slot(size, now_ms):
            return None
        session = FetchSession(self._new_id(), now_ms, by_id=by_id)
        for place in places:
            session.add(*place)
        self._sessions[session.id] = session
        self.bytes_used += session.weight
        self._use(session, now_ms)
        return session

    def resume(self, session_id: int, epoch: int, *, by_id: bool) -> FetchSession | ErrorCode:
        """The session that a request goes on with, or why there is none."""
        session = self._sessions.get(session_id)
        if session is None:
            return ErrorCode.FETCH_SESSION_ID_NOT_FOUND
        if session.epoch != epoch:
            return ErrorCode.INVALID_FETCH_SESSION_EPOCH
        if session.by_id != by_id:
            return ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR
        return session

    def update(
        self, session: FetchSession, topics: list[FetchTopic], forgotten: list[ForgottenTopic], now_ms: int
    ) -> bool:
        """Take what a request changes; False when the session had to go, since it holds nothing or too much."""
        before = session.weight
        session.update(topics, forgotten)
        grown = session.weight - before
        self.bytes_used += grown
        if session.partitions:
            self._use(session, now_ms)
            if grown <= 0 or self._fits(0, now_ms):
                return True
        self.remove(session.id)
        return False

    def go_on(self, session: FetchSession, part: SessionPartition, asked: FetchPartition, now_ms: int) -> None:
        """What `update` does for a request that names one partition of the session and nothing else; its epoch too."""
        part.asked = asked
        part.high_watermark = -1
        session.due[part] = None
        session.epoch = next_epoch(session.epoch)
        self._use(session, now_ms)

    def doubt(self, follower: int, topics: list[FetchTopic]) -> None:
        """A follower names positions outside of its sessions.

        The request may be an old one that came late, so that the positions are old as well. The sessions do not repeat
        what has not changed: from their next requests on it counts again.
        """
        for session in self._sessions.values():
            if session.follower == follower and session.has_any(topics):
                session.doubt()

    def _use(self, session: FetchSession, now_ms: int) -> None:
        """It was used now, and may have another size."""
        self._sessions.move_to_end(session.id)
        session.used_ms = now_ms
        size = len(session.partitions)
        if size != session.size:
            self.partitions += size - session.size
            session.size = size
            self._smallest_evictable = min(self._smallest_evictable, size)
        if not session.evictable and now_ms - session.created_ms > EVICTION_MS:
            session.evictable = True
            self._smallest_evictable = min(self._smallest_evictable, size)

    def _fits(self, more: int, now_ms: int) -> bool:
        """Whether there is room for so many bytes more; stale sessions make room."""
        while self.bytes_used + more > self._bytes_max:
            oldest = next(iter(self._sessions.values()), None)
            if oldest is None or now_ms - oldest.used_ms <= EVICTION_MS:
                return False
            self._evict(oldest)
        return True

    def _has_slot(self, size: int, now_ms: int) -> bool:
        """Whether there is a free slot, or one that somebody has to give up: who was silent, or asks for less."""
        sessions = self._sessions
        if len(sessions) < self._slots:
            return True
        if not sessions:
            return False
        oldest = next(iter(sessions.values()))
        if now_ms - oldest.used_ms > EVICTION_MS:
            self._evict(oldest)
            return True
        if size <= self._smallest_evictable:  # without a look: nobody would have to go
            return False
        least = min((session for session in sessions.values() if session.evictable), key=_size, default=None)
        self._smallest_evictable = EPOCH_MAX if least is None else least.size
        if least is None or size <= least.size:
            return False
        self._evict(least)
        return True

    def _evict(self, session: FetchSession) -> None:
        self.evictions += 1
        self.remove(session.id)

    def _new_id(self) -> int:
        while True:
            session_id = int.from_bytes(self._random(4), "big") & EPOCH_MAX
            if session_id != NO_SESSION and session_id not in self._sessions:
                return session_id


def next_epoch(epoch: int) -> int:
    """What follows an epoch: at the end of the numbers comes 1 again, since 0 asks for a new session."""
    return 1 if epoch == EPOCH_MAX else epoch + 1


def _turn(part: SessionPartition) -> int:
    return part.turn


def _size(session: FetchSession) -> tuple[int, int]:
    return session.size, session.id
