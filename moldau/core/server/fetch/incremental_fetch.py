"""Opens, continues and closes incremental fetch sessions (KIP-227), and serves their fetches.

Only the "due" partitions are read: those that the request names or that have changed. Unchanged results are omitted, so
an idle partition costs nothing, however large the session. The sessions themselves are in
`moldau.core.replication.fetch_sessions`.
"""

from __future__ import annotations

import asyncio
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.log.partition_log import PartitionLog
from moldau.core.protocol.fetch_fast_path import SinglePartitionFetchResponse
from moldau.core.protocol.messages.fetch import (
    FetchableTopicResponse,
    FetchRequest,
    FetchResponse,
    PartitionData,
)
from moldau.core.replication.fetch_sessions import (
    FINAL_EPOCH,
    FULL_EPOCH,
    FetchSession,
    SessionPartition,
    next_epoch,
)
from moldau.core.replication.replica import LocalReplica
from moldau.core.server.authorization.handler_checks import DENIED
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.fetch.fetch_reader import (
    LOOK_INTERVAL_S,
    TOPIC_IDS_SINCE,
    FetchReader,
    ends_wait,
    must_respond,
    partition_error,
)

# A response to a follower waits up to this many loop iterations (tens of microseconds each) for more records.
GATHERING_TURNS = 8
ALONE_MAX = 4  # Stop delaying responses after this many delays in a row have brought no more records.
# A session that has stopped delaying its responses tries a delay again after this many responses. The number is odd
# because records may arrive in pairs. With an even number, every try could follow the second record of a pair, when no
# further record is coming.
ALONE_TRIES = 31
WEIGHT_DUE = 200  # bytes of memory that a waiting request needs for each partition to be read


def fetch_in_session(ctx: RequestContext, request: FetchRequest, version: int) -> Any:
    """Serve a Fetch in its incremental session. Return None if it must be handled as a full fetch."""
    sessions = ctx.services.fetch_sessions
    epoch = request.session_epoch
    if epoch in (FULL_EPOCH, FINAL_EPOCH):
        ended = sessions.get(request.session_id)
        if ended is not None and ended.owner == ctx.principal:
            sessions.remove(ended.id)
        return None
    known = sessions.get(request.session_id)
    # A client that guesses another client's session id must learn nothing, not even the session's epoch.
    if known is not None and known.owner != ctx.principal:
        return FetchResponse(error_code=ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
    session = sessions.resume(request.session_id, epoch, by_id=version >= TOPIC_IDS_SINCE)
    if not isinstance(session, FetchSession):
        return FetchResponse(error_code=session)
    if session.waiter is not None and session.follower >= 0:
        # A follower sends a second fetch to add partitions. Respond to the first now, to keep the responses in order.
        session.waiter.answer()
    elif session.waiter is not None:
        session.waiter.replaced()
    now_ms = ctx.services.replicas.now_ms
    if not sessions.update(session, request.topics, request.forgotten_topics_data, now_ms):
        # The session has ended, because it is empty or too large. If it is too large, the error makes the client start
        # again with a full fetch.
        return FetchResponse(error_code=ErrorCode.FETCH_SESSION_ID_NOT_FOUND) if session.partitions else None
    session.epoch = next_epoch(epoch)
    session.set_follower_epoch(request.replica_state.replica_epoch)
    if ctx.services.authorizer is not None:
        session.set_rights((ctx.services.authorizer, ctx.principal_groups))
    looked = IncrementalFetchReader(FetchReader(ctx, request, version), session)
    looked.reading.records_follower_offsets = True
    looked.look()
    if looked.enough or looked.reading.wait_ms <= 0:
        return looked.finish()
    return DelayedIncrementalFetch(looked, ctx.services.loop)


def open_session(reading: FetchReader) -> None:
    """Open a session for a full fetch that is about to be answered, if the cache has room."""
    response = reading.response
    request = reading.request
    asked = {
        (topic.topic, topic.topic_id, part.partition): part for topic in request.topics for part in topic.partitions
    }
    answers = [(topic.topic, topic.topic_id, part) for topic in response.responses for part in topic.partitions]
    places = [(name, topic_id, asked[name, topic_id, part.partition_index]) for name, topic_id, part in answers]
    services = reading.ctx.services
    by_id = reading.version >= TOPIC_IDS_SINCE
    tenant = "" if reading.ctx.account is None else reading.ctx.account.tenant.name
    # Any client can send a replica id. Only an authorized follower of a local partition gets results without an error.
    privileged = reading.follower >= 0 and any(not answer.error_code for _, _, answer in answers)
    now_ms = services.replicas.now_ms
    session = services.fetch_sessions.create(places, now_ms, by_id=by_id, tenant=tenant, privileged=privileged)
    if session is None:
        return
    if reading.idle is not None:
        reading.idle.clear()  # the session watches the partitions from now on
    session.owner = reading.ctx.principal
    session.follower = reading.follower
    session.follower_epoch = request.replica_state.replica_epoch
    response.session_id = session.id
    for part, (_, topic_id, answer) in zip(session.partitions.values(), answers, strict=True):
        part.known_as = _name_of(reading.ctx, topic_id)
        part.high_watermark = -1 if must_respond(answer) else answer.high_watermark
        part.log_start_offset = answer.log_start_offset


def _name_of(ctx: RequestContext, topic_id: bytes) -> str:
    topic = ctx.image.topics_by_id.get(topic_id)
    return "" if topic is None else topic.name


class IncrementalFetchReader:
    """Reads an incremental fetch. A partition is read only if it has changed or appears in the request."""

    __slots__ = ("answers", "enough", "reading", "session")

    def __init__(self, reading: FetchReader, session: FetchSession) -> None:
        self.reading = reading
        self.session = session
        self.answers: list[tuple[SessionPartition, PartitionData]] = []
        self.enough = False

    def look(self) -> None:
        """Read the session's changed or requested partitions, and set `enough` if no wait is needed."""
        session = self.session
        reading = self.reading
        answers = self.answers
        # A different follower id or an invalid size limit affects every partition, so all must be read.
        if reading.follower != session.follower or reading.request.max_bytes < 0:
            session.due = dict.fromkeys(session.partitions.values())
        unknown: list[tuple[SessionPartition, PartitionData]] = []
        failed = False
        guarded = reading.ctx.services.authorizer is not None
        for part in session.due_in_order():
            partition = part.partition
            if guarded and not reading.may_read(part.topic or part.known_as, part.topic_id):
                unknown.append((part, partition_error(part.asked.partition, DENIED, [])))
                continue
            if partition is None or partition.closed:
                known, answer = self._find(part)
                if not known:
                    unknown.append((part, answer))
                    continue
            else:
                answer = reading.read_partition(partition, part.asked)
                if reading.follower >= 0 and answer.records:
                    reading.record_replicated_bytes(partition, len(answer.records))
            if must_respond(answer):
                failed = True
            answers.append((part, answer))
        answers += unknown
        if reading.syncing:
            reading.wait_for_sync()
        # The follower's fetch offset could not be recorded yet. The follower will not send an unchanged offset again,
        # so a later fetch must record the offset from the session's copy.
        if reading.offset_unrecorded:
            session.invalidate_offsets()
        self.enough = failed or reading.size >= reading.bytes_min or len(unknown) == len(session.partitions)

    def finish(self) -> FetchResponse:
        """Build the response from the partitions that have something new."""
        session = self.session
        response = self.reading.response
        response.session_id = session.id
        responses = response.responses
        for part, answer in self.answers:
            if not session.must_send(part, answer):
                continue
            last = responses[-1] if responses else None
            if last is not None and (last.topic, last.topic_id) == (part.topic, part.topic_id):
                last.partitions.append(answer)
            else:
                responses.append(FetchableTopicResponse(part.topic, part.topic_id, [answer]))
        return response

    def new_pass(self) -> IncrementalFetchReader:
        """Read the same session again, and return the new reader."""
        reading = self.reading
        fresh = IncrementalFetchReader(FetchReader(reading.ctx, reading.request, reading.version), self.session)
        fresh.look()
        return fresh

    def forget(self) -> None:
        """Drop the results and release their file slices; keep the request."""
        for _, answer in self.answers:
            if answer.records:
                answer.records.release()
        self.answers = []

    def _find(self, part: SessionPartition) -> tuple[bool, PartitionData]:
        """Look up and read a partition that was missing or closed. Return whether it exists, and its result."""
        reading = self.reading
        index = part.asked.partition
        replicas = reading.ctx.services.replicas
        part.partition = None
        by_id = self.session.by_id
        hosted = replicas.by_id.get(part.topic_id) if by_id else replicas.by_name.get(part.topic)
        if hosted is None:
            if 0 <= index < len(replicas.by_name.get(part.known_as, ())):  # the topic was deleted and recreated
                return True, partition_error(index, ErrorCode.INCONSISTENT_TOPIC_ID)
            was_there = not by_id or part.known_as
            code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if was_there else ErrorCode.UNKNOWN_TOPIC_ID
            return False, partition_error(index, code, [])
        if by_id and not part.known_as:
            part.known_as = _name_of(reading.ctx, part.topic_id)
        if not 0 <= index < len(hosted):
            return False, partition_error(index, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, [])
        partition = hosted[index] or reading.follower_replica(part.topic, part.topic_id, index)
        if partition is None:
            return True, reading.not_leader(part.topic, part.topic_id, index)
        part.partition = partition
        # The follower may have fetched before this broker became the leader, so its offset is not recorded yet.
        counted = reading.records_follower_offsets
        reading.records_follower_offsets = True
        answer = reading.read_partition(partition, part.asked)
        reading.records_follower_offsets = counted
        return True, answer


class DelayedIncrementalFetch(Pending[FetchResponse | SinglePartitionFetchResponse]):
    """An incremental fetch that waits for data. The session's partitions notify it when they change."""

    __slots__ = (
        "_gathering",
        "_joined",
        "_look",
        "_looked",
        "_loop",
        "_moved",
        "_needs_min_bytes",
        "_session",
        "_sizes",
        "_timer",
    )

    def __init__(self, looked: IncrementalFetchReader, loop: asyncio.AbstractEventLoop) -> None:
        """Make an incremental Fetch request wait for data in the partitions of its fetch session."""
        super().__init__(self._leave)
        self._looked = looked
        self._session = looked.session
        self._loop = loop
        reading = looked.reading
        self._needs_min_bytes = reading.bytes_min > 1
        self._gathering = self._joined = False
        self._sizes: dict[SessionPartition, int] = {}
        self._moved: dict[SessionPartition, None] = {}
        self._look: asyncio.Handle | None = None
        for part, answer in looked.answers:
            if part.partition is not None:
                part.watch()
                if answer.records:
                    self._sizes[part] = max(0, reading.measure(part.partition, part.asked))
        self.weight += WEIGHT_DUE * len(looked.answers)
        looked.forget()
        looked.session.waiter = self
        self._timer = loop.call_later(reading.wait_ms / 1000, self.answer)

    def moved(self, part: SessionPartition) -> None:
        """React to a change in one partition: respond, wait briefly for more records, or keep waiting."""
        if not self._needs_min_bytes:
            partition = part.partition
            asked = part.asked
            if ends_wait(partition, asked):
                self.answer()
            elif asked.fetch_offset >= self._readable(partition):
                part.watch()
            elif self._session.follower < 0:
                self._answer_consumer()
            elif self._gathering:
                self._joined = True
            else:
                session = self._session
                if session.alone >= ALONE_MAX and session.alone % ALONE_TRIES:
                    session.alone += 1
                    self.answer()
                else:
                    self._gathering = True
                    log = partition.log
                    self._loop.call_soon(self._gather, log, log.end_offset, GATHERING_TURNS)
            return
        self._moved[part] = None
        if self._look is None:
            self._look = self._loop.call_later(LOOK_INTERVAL_S, self._recheck)

    def _answer_consumer(self) -> None:
        """Respond once the current write or sync has advanced all partitions of the session."""
        if len(self._session.partitions) == 1:
            self.answer()
        elif self._look is None:
            self._look = self._loop.call_soon(self.answer)

    def _gather(self, log: PartitionLog, first_end: int, turns: int) -> None:
        """Respond to a follower once no more records wait to be written, or after `turns` loop iterations.

        Each response has a high fixed cost on the leader and its followers. When producers write concurrently, a short
        wait lets one response carry more records. With a single producer, the wait only adds latency. So the session
        stops waiting after `ALONE_MAX` waits in a row that brought no records.
        """
        if turns and log.end_offset > log.written_offset:
            self._loop.call_soon(self._gather, log, first_end, turns - 1)
        else:
            session = self._session
            session.alone = 0 if self._joined or log.end_offset > first_end else session.alone + 1
            self.answer()

    def _recheck(self) -> None:
        """Measure the partitions that changed, and respond if `min_bytes` is reached or a read fails."""
        self._look = None
        reading = self._looked.reading
        sizes = self._sizes
        moved = self._moved
        self._moved = {}
        for part in moved:
            size = reading.measure(part.partition, part.asked)
            if size < 0:
                self.answer()
                return
            sizes[part] = size
            part.watch()
        if sum(sizes.values()) >= reading.bytes_min:
            self.answer()

    def replaced(self) -> None:
        """Fail this waiting fetch, because a newer fetch has arrived in the same session."""
        self._leave()
        code = ErrorCode.INVALID_FETCH_SESSION_EPOCH
        session_id = self._session.id
        self.complete(FetchResponse(error_code=code, session_id=session_id))

    def answer(self) -> None:
        """Stop waiting and send the response with whatever is available now."""
        if not self.done:
            self._leave()
            self.complete(self._read())

    def _readable(self, partition: LocalReplica) -> int:
        return self._looked.reading.readable(partition)

    def _read(self) -> FetchResponse | SinglePartitionFetchResponse:
        return self._looked.new_pass().finish()

    def _leave(self) -> None:
        """Cancel the timers and detach from the session."""
        self._timer.cancel()
        if self._look is not None:
            self._look.cancel()
        session = self._session
        if session.waiter is self:
            session.waiter = None
