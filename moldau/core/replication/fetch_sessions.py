"""Caches a broker's incremental fetch sessions (KIP-227).

A request processes only the partitions of its session that are *due*. A partition is due if the request names it, or if
its last response had records or an error. It is also due if its log has changed since that response. The other
partitions cost nothing per request. They are registered in their `Partition.fetch_waiters`, and become due when
notified.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, Protocol

from moldau.core.base.errors import ErrorCode
from moldau.core.base.peer_contact import PeerContact
from moldau.core.protocol.messages.fetch import FetchPartition, FetchTopic, ForgottenTopic, PartitionData
from moldau.core.replication.idle_partitions import IdleResultBudget

NO_SESSION = 0
FULL_EPOCH = 0  # a full fetch that asks for a new session
FINAL_EPOCH = -1  # a fetch without a session; it also closes the session that it names
EPOCH_MAX = 0x7FFF_FFFF

# Stored as a session's follower epoch, to make the next request process all fetch offsets again. No follower sends this
# value.
INVALIDATED_EPOCH = -2

# A session may be evicted once it has been unused for this long. A consumer's small session may also be evicted once
# it is this old.
EVICTION_MS = 120_000
SESSION_BYTES = 1024  # the approximate memory per session
PARTITION_BYTES = 800  # the approximate memory per partition, without its topic's name or id

# A (topic, partition) pair. From Fetch version 13 on, the topic is given by its id instead of its name.
SessionKey = tuple[str | bytes, int]
RequestedPartition = tuple[str, bytes, FetchPartition]  # topic name, topic id (only one is set), request


_BY_TURN = attrgetter("turn")
_BY_SIZE = attrgetter("size", "id")


class SessionWaiter(Protocol):
    def moved(self, part: SessionPartition) -> None:
        """React to a possible change in a partition. Call `part.watch` again to be notified of the next change."""

    def replaced(self) -> None:
        """End this wait, because a later request of the same session has arrived."""

    def answer(self) -> None:
        """Respond with what is available: the session is about to close."""


@dataclass(slots=True, eq=False)
class SessionPartition:
    """One partition of a fetch session, with its fetch parameters and the offsets that were last sent.

    It implements `FetchWaiter`.
    """

    session: FetchSession
    topic: str
    topic_id: bytes
    asked: FetchPartition
    known_as: str = ""  # the topic's name, once `topic_id` has been resolved
    high_watermark: int = -1
    log_start_offset: int = -1
    turn: int = 0  # the partition's position in the order of responses
    partition: Any = None  # the hosted `Partition`, once it was found

    def watch(self) -> None:
        """Register with the partition, so that its next change is included in a response."""
        self.partition.waiters_of(self.session.follower)[self] = None

    def unwatch(self) -> None:
        if self.partition is not None:
            self.partition.waiters_of(self.session.follower).pop(self, None)

    def advanced(self, partition: Any) -> None:
        """Queue the changed partition for the session's next response, and wake a waiting fetch."""
        partition.waiters_of(self.session.follower).pop(self, None)
        session = self.session
        session.due[self] = None
        if session.waiter is not None:
            session.waiter.moved(self)

    def committed(self) -> None:
        """Queue the partition for the next response, so that the follower learns the new high watermark."""
        self.session.due[self] = None


@dataclass(slots=True, eq=False)
class FetchSession:
    """One consumer's or follower's partitions. Created and closed by `FetchSessionCache`."""

    id: int
    by_id: bool
    created_ms: int
    used_ms: int
    owner: str = ""  # the principal that created the session; no other principal may use it
    tenant: str = ""  # the tenant whose share of the cache the session uses, if any
    follower: int = -1  # the follower's broker id, or -1 for a consumer
    follower_epoch: int = -1  # the broker epoch in its last request
    # A response may be delayed to collect more records. This counts the delays in a row that brought none.
    alone: int = 0
    epoch: int = 1  # the epoch that the next request must have
    evictable: bool = False
    privileged: bool = False  # whether an authorized follower owns it
    timer_due_ms: int = 0  # when its timer fires; 0 if there is none
    size: int = 0  # the number of partitions when the session was last used
    weight: int = SESSION_BYTES
    partitions: dict[SessionKey, SessionPartition] = field(default_factory=dict)
    due: dict[SessionPartition, None] = field(default_factory=dict)
    waiter: SessionWaiter | None = None
    contact: PeerContact = field(default_factory=PeerContact)
    _turn: int = 0
    _rights: object = None

    def add(self, topic: str, topic_id: bytes, asked: FetchPartition) -> SessionPartition:
        """Add a new partition, last in the response order."""
        part = SessionPartition(self, topic, topic_id, asked)
        name = topic_id if self.by_id else topic
        self.partitions[name, asked.partition] = part
        self.due[part] = None
        self._turn = part.turn = self._turn + 1
        self.weight += PARTITION_BYTES + len(name)
        return part

    def update(self, topics: list[FetchTopic], forgotten: list[ForgottenTopic]) -> None:
        """Apply an incremental request: new offsets, added and forgotten partitions."""
        partitions = self.partitions
        due = self.due
        by_id = self.by_id
        for topic in topics:
            name = topic.topic_id if by_id else topic.topic
            for asked in topic.partitions:
                part = partitions.get((name, asked.partition))
                if part is None:
                    self.add(topic.topic, topic.topic_id, asked)
                else:
                    part.asked = asked
                    due[part] = None
                    # Resend the high watermark, because the follower ignores any earlier response that is still in
                    # flight.
                    if self.follower >= 0:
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
        """Return whether the session includes any partition of `topics`."""
        partitions = self.partitions
        by_id = self.by_id
        return any(
            (topic.topic_id if by_id else topic.topic, part.partition) in partitions
            for topic in topics
            for part in topic.partitions
        )

    def invalidate_offsets(self) -> None:
        """Make the next request process all fetch offsets again, because the leader may have recorded stale ones."""
        self.follower_epoch = INVALIDATED_EPOCH

    def set_follower_epoch(self, follower_epoch: int) -> None:
        """Record the follower's broker epoch. If it has changed, queue all partitions for the next response.

        After `invalidate_offsets`, any epoch counts as changed.
        """
        if follower_epoch != self.follower_epoch:
            self.follower_epoch = follower_epoch
            self.due = dict.fromkeys(self.partitions.values())

    def set_rights(self, rights: object) -> None:
        """Record what decides the client's access. If it has changed, queue all partitions, so that each is checked."""
        if rights != self._rights:
            self._rights = rights
            self.due = dict.fromkeys(self.partitions.values())

    def due_in_order(self) -> list[SessionPartition]:
        due = self.due
        return sorted(due, key=_BY_TURN) if len(due) > 1 else list(due)

    def must_send(self, part: SessionPartition, answer: PartitionData) -> bool:
        """Return whether a partition's result belongs in the incremental fetch response. Also note its offsets as sent.

        A partition that returns records moves to the end of the order, so that no partition starves. A partition that
        is caught up is not checked again until it changes.
        """
        changed = False
        if answer.high_watermark != part.high_watermark:
            part.high_watermark = answer.high_watermark
            changed = True
        if answer.log_start_offset != part.log_start_offset:
            part.log_start_offset = answer.log_start_offset
            changed = True
        if answer.error_code or answer.diverging_epoch.epoch >= 0:
            part.high_watermark = -1  # send the high watermark again after the error or the truncation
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

    def mark_records_sent(self, part: SessionPartition, high_watermark: int, log_start_offset: int) -> None:
        """Record the offsets that were sent with a partition's records, and move it to the end of the order."""
        part.high_watermark = high_watermark
        part.log_start_offset = log_start_offset
        self._turn = part.turn = self._turn + 1

    @property
    def fresh(self) -> bool:
        """Whether the session has had only its first response."""
        return self.epoch == 1

    def send_again(self, topic: str, topic_id: bytes, index: int) -> None:
        """Include a partition in the next response, because it was dropped from the current response."""
        part = self.partitions.get((topic_id if self.by_id else topic, index))
        if part is not None:
            part.high_watermark = -1
            self.due[part] = None

    def close(self) -> None:
        for part in self.partitions.values():
            part.unwatch()


class FetchSessionCache:
    """The sessions of one broker: at most `slots`, and at most `bytes_max` of memory.

    A single tenant may use at most `tenant_percentage` of each limit. The sessions of followers are privileged: they
    displace the sessions of consumers, because a follower without a session reads all its partitions for each record.
    """

    def __init__(
        self, slots: int, bytes_max: int, random: Callable[[int], bytes], tenant_percentage: int = 100
    ) -> None:
        self._tenant_slots = -(-slots * tenant_percentage // 100)
        self._tenant_bytes_max = bytes_max * tenant_percentage // 100
        self._of_tenants: dict[str, set[FetchSession]] = {}
        self._slots = slots
        self._bytes_max = bytes_max
        self._random = random
        self._sessions: OrderedDict[int, FetchSession] = OrderedDict()  # least recently used first
        self._smallest_evictable = 0  # a lower bound of the sizes of evictable sessions
        self.bytes_used = 0
        self.partitions = 0
        self.evictions = 0
        self.idle_results = IdleResultBudget()  # for the consumers without a session

    def __len__(self) -> int:
        return len(self._sessions)

    def get(self, session_id: int) -> FetchSession | None:
        return self._sessions.get(session_id)

    def of_followers(self) -> list[FetchSession]:
        return [session for session in self._sessions.values() if session.follower >= 0]

    def remove(self, session_id: int) -> None:
        """Close a session if it exists, and complete its delayed fetch."""
        session = self._sessions.pop(session_id, None)
        if session is not None:
            self.bytes_used -= session.weight
            self.partitions -= session.size
            if session.tenant:
                self._of_tenants[session.tenant].remove(session)
                if not self._of_tenants[session.tenant]:
                    del self._of_tenants[session.tenant]
            if session.waiter is not None:
                session.waiter.answer()
            session.close()

    def remove_owned(self, by: Callable[[str], bool]) -> None:
        """Close each session for whose owner `by` returns true."""
        for session in [candidate for candidate in self._sessions.values() if by(candidate.owner)]:
            self.remove(session.id)

    def create(
        self, places: list[RequestedPartition], now_ms: int, *, by_id: bool, tenant: str = "", privileged: bool = False
    ) -> FetchSession | None:
        """Create a session for the distinct partitions `places`, in this order. Return None if the cache is full."""
        size = len(places)
        weight = SESSION_BYTES + size * PARTITION_BYTES + sum(len(name or topic_id) for name, topic_id, _ in places)
        if tenant and not self._fits_share(tenant, 1, weight, now_ms):
            return None
        if privileged:
            self._displace_consumers(1, weight, now_ms)
        if not self._fits(weight, now_ms) or not self._has_slot(size, now_ms):
            return None
        session = FetchSession(self._new_id(), by_id, created_ms=now_ms, used_ms=now_ms, privileged=privileged)
        for place in places:
            session.add(*place)
        self._sessions[session.id] = session
        if tenant:
            session.tenant = tenant
            self._of_tenants.setdefault(tenant, set()).add(session)
        self.bytes_used += session.weight
        self._use(session, now_ms)
        return session

    def resume(self, session_id: int, epoch: int, *, by_id: bool) -> FetchSession | ErrorCode:
        """Return the session that an incremental request continues, or an error code."""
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
        """Apply an incremental request. If the session becomes empty or too large, close it and return False."""
        before = session.weight
        session.update(topics, forgotten)
        grown = session.weight - before
        self.bytes_used += grown
        if session.partitions:
            self._use(session, now_ms)
            if grown <= 0:
                return True
            if session.privileged:
                self._displace_consumers(0, 0, now_ms)
            if (not session.tenant or self._fits_share(session.tenant, 0, 0, now_ms)) and self._fits(0, now_ms):
                return True
        self.remove(session.id)
        return False

    def update_single(self, session: FetchSession, part: SessionPartition, asked: FetchPartition, now_ms: int) -> None:
        """Apply an incremental request that names only one known partition, and advance the session's epoch."""
        part.asked = asked
        part.high_watermark = -1
        session.due[part] = None
        session.epoch = next_epoch(session.epoch)
        self._use(session, now_ms)

    def invalidate_offsets(self, follower: int, topics: list[FetchTopic]) -> None:
        """Make the leader reread the offsets in a follower's fetch session, if that session covers any of `topics`.

        Call this when the follower has fetched `topics` outside the session. That request may have been delayed, and so
        may have given the leader stale offsets. The follower does not resend unchanged offsets within a session, so the
        offsets stored in the session must be processed again.
        """
        for session in self._sessions.values():
            if session.follower == follower and session.has_any(topics):
                session.invalidate_offsets()

    def _use(self, session: FetchSession, now_ms: int) -> None:
        """Mark a session as just used, and update its size."""
        self._sessions.move_to_end(session.id)
        if session.used_ms != now_ms:
            session.used_ms = now_ms
            session.contact.record_request(now_ms)
        size = len(session.partitions)
        if size != session.size:
            self.partitions += size - session.size
            session.size = size
            self._smallest_evictable = min(self._smallest_evictable, size)
        if not (session.evictable or session.privileged) and now_ms - session.created_ms > EVICTION_MS:
            session.evictable = True
            self._smallest_evictable = min(self._smallest_evictable, size)

    def _displace_consumers(self, slots: int, more: int, now_ms: int) -> None:
        """Make room for `slots` sessions and `more` bytes, by evicting stale sessions and then the smallest consumers.

        Nothing is evicted if that would not make enough room.
        """
        lacking_slots = len(self._sessions) + slots - self._slots
        lacking_bytes = self.bytes_used + more - self._bytes_max
        if lacking_slots <= 0 and lacking_bytes <= 0:
            return
        stale = []
        consumers = []
        for session in self._sessions.values():
            if now_ms - session.used_ms > EVICTION_MS:
                stale.append(session)
            elif not session.privileged:
                consumers.append(session)
        candidates = stale + sorted(consumers, key=_BY_SIZE)
        for count, session in enumerate(candidates, 1):
            lacking_bytes -= session.weight
            if count >= lacking_slots and lacking_bytes <= 0:
                for displaced in candidates[:count]:
                    self._evict(displaced)
                return

    def _fits(self, more: int, now_ms: int) -> bool:
        """Return whether `more` bytes fit into the cache, evicting stale sessions as needed."""
        while self.bytes_used + more > self._bytes_max:
            oldest = next(iter(self._sessions.values()), None)
            if oldest is None or now_ms - oldest.used_ms <= EVICTION_MS:
                return False
            self._evict(oldest)
        return True

    def _fits_share(self, tenant: str, slots: int, more: int, now_ms: int) -> bool:
        """Return whether a tenant's limits leave room for `slots` sessions and `more` bytes.

        Evict all stale sessions of the tenant first.
        """
        sessions = self._of_tenants.get(tenant, set())
        for stale in [session for session in sessions if now_ms - session.used_ms > EVICTION_MS]:
            self._evict(stale)
        weight = sum(session.weight for session in sessions)
        return len(sessions) + slots <= self._tenant_slots and weight + more <= self._tenant_bytes_max

    def _has_slot(self, size: int, now_ms: int) -> bool:
        """Return whether a session of `size` partitions can get a slot, evicting a stale or smaller one if needed."""
        sessions = self._sessions
        if len(sessions) < self._slots:
            return True
        if not sessions:
            return False
        oldest = next(iter(sessions.values()))
        if now_ms - oldest.used_ms > EVICTION_MS:
            self._evict(oldest)
            return True
        if size <= self._smallest_evictable:  # no scan needed: no evictable session is smaller
            return False
        least = min((session for session in sessions.values() if session.evictable), key=_BY_SIZE, default=None)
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
    """Return the next session epoch. It wraps to 1, because 0 asks for a new session."""
    return 1 if epoch == EPOCH_MAX else epoch + 1
