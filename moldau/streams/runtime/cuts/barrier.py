"""Decides which source topics are read from cut to cut, and passes the session's fetched records through their gates.

Cut topics are looked up at the start, and again when a topic without cuts has its first records. By then the cut of
these records exists, if there is one. Later records of such a topic repeat the lookup at an interval.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Collection

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader, FetchedPartition
from moldau.client.model import PartitionKey
from moldau.core.base.errors import MoldauError
from moldau.core.base.log_limiter import LogLimiter
from moldau.security.roles import CUT_TOPIC_PREFIX
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.runtime.config import StreamsConfig
from moldau.streams.runtime.cuts.follower import CutFollower
from moldau.streams.runtime.cuts.gate import Offsets
from moldau.streams.runtime.cuts.lookup import CutTopic, find_cut_topics, resume_offset

logger = logging.getLogger("moldau.streams")

_LOOKUP_INTERVAL_MS = 30_000
_LOOKUP_RETRY_MS = 1000
_LOOKUP_TIMEOUT_S = 5.0
_STALL_REPORT_MS = 10_000  # a shorter stall is normal, for example while a connector restarts
NO_CUTS = (
    "no cuts are visible. If Moldau's capture writes this topic, see the connector's status. With ACLs, the program "
    f"needs read on topic {CUT_TOPIC_PREFIX}PREFIX.NAME (the role option --cuts PREFIX)"
)

REREADING = "capture must read a table again; with moldau.cuts.await.rereads=true, views wait for that"


class CutBarrier:
    """Sits between the session's reader and its queue of fetched records. Times are wall-clock milliseconds.

    Other threads may read `problem` and `obstacles`.
    """

    def __init__(self, connection: Connection, reader: BulkReader, options: StreamsConfig, *, once: bool) -> None:
        self.problem = ""  # says that views wait for a stalled connector, or have stopped waiting
        self.obstacles: dict[str, str] = {}  # by source topic: why its transactions may not be whole, or ""
        self._connection = connection.with_timeout_at_most(_LOOKUP_TIMEOUT_S)
        self._reader = reader
        self._options = options
        self._once = once
        self._topics: set[str] = set()
        self._followers: dict[str, CutFollower] = {}  # by cut topic
        self._released: list[FetchedPartition] = []  # the records that no gate holds, until `passed` returns them
        self._without_records: set[str] = set()  # the topics whose next ungated records cause a lookup
        # The topics that may have unknown cuts. Their outputs are held until a lookup succeeds, or fails for too long.
        self._unchecked: set[str] = set()
        self._has_ungated_records = False  # since the last lookup
        self._lookup_ms = 0
        self._failing_since_ms: int | None = None
        # The cut topics that are ignored until they have a cut at or after an offset, with the reason.
        self._abandoned: dict[str, tuple[int, str]] = {}
        self._warnings = LogLimiter(logger)
        self._timed_out: set[str] = set()  # the source topics whose views may show part of a transaction

    def gate_topics(self, topics: Collection[str]) -> None:
        """Set the source topics whose cuts matter. The session must read all their partitions."""
        if self._topics == set(topics):
            return
        for follower in list(self._followers.values()):
            self._close(follower)
        self._topics = set(topics)
        self._unchecked = set(topics)
        self._without_records = set(topics)
        self._timed_out.clear()
        self.obstacles = {}

    @property
    def positions(self) -> dict[PartitionKey, int]:
        """The first held offset of each partition that has held records."""
        positions = {part[:2]: part.position for part in reversed(self._released)}
        for follower in self._followers.values():
            positions |= follower.gate.positions
        return positions

    @property
    def has_unread(self) -> bool:
        """Whether more records may be released, or a step may end, without new input."""
        has_cuts = any(follower.has_unread for follower in self._followers.values())
        return has_cuts or bool(self._unchecked or self._released)

    @property
    def cut_partitions(self) -> list[PartitionKey]:
        """The partitions that the barrier has added to the session's reader."""
        return [follower.cut_partition for follower in self._followers.values()]

    def wants_commit(self, *, is_early: bool) -> bool:
        """Return whether all records of a step were released. If it `is_early`, another step must be waiting too."""
        return any(
            follower.gate.is_at_cut(follower.fetched)
            for follower in self._followers.values()
            if follower.gate.awaits_commit and (follower.gate.upcoming or not is_early)
        )

    def passed(self, fetched: list[FetchedPartition], waiting: Offsets, now_ms: int) -> list[FetchedPartition]:
        """Take newly fetched records and cuts, and return the records that may be fed.

        `waiting` has the positions of the partitions that the session does not fetch now.
        """
        self._sort(fetched)
        if self._is_lookup_due(now_ms):
            self._look_up(waiting, now_ms)
            self._sort([])
        for follower in list(self._followers.values()):
            self._released += follower.release(now_ms)
            self._report_reread(follower)
            self._check_progress(follower, now_ms)
        self._report(now_ms)
        released = self._released
        self._released = []
        return released

    def commit(self, fed: Offsets) -> set[str]:
        """Note a commit at these offsets, and return the source topics that are not at a cut there."""
        incomplete = set(self._unchecked)
        for follower in self._followers.values():
            if not follower.gate.commit(fed):
                incomplete |= follower.sources
        return incomplete

    def forget(self, partitions: set[PartitionKey]) -> None:
        """Discard the held records of partitions that the session has stopped reading."""
        self._released = [part for part in self._released if part[:2] not in partitions]
        for follower in self._followers.values():
            follower.forget(partitions)

    def _sort(self, fetched: list[FetchedPartition]) -> None:
        """Give each follower its cuts and records. The other records are left in `_released`."""
        gates = {source: follower.gate for follower in self._followers.values() for source in follower.sources}
        parts = self._released + fetched
        self._released = []
        for part in parts:
            if part.topic in gates:
                gates[part.topic].hold(part)
            elif part.topic in self._followers:
                self._followers[part.topic].add_cuts(part)
            else:
                self._released.append(part)
        for follower in list(self._followers.values()):
            if follower.is_outdated:
                self._unchecked |= follower.sources
                self._close(follower)
        ungated = self._topics.intersection(part.topic for part in fetched if part.batches) - gates.keys()
        self._has_ungated_records |= bool(ungated)
        self._unchecked |= ungated & self._without_records
        self._without_records -= ungated

    def _close(self, follower: CutFollower) -> None:
        del self._followers[follower.topic.name]
        self._released += follower.close()
        self._without_records |= follower.sources  # look for new cuts as soon as capture continues

    def _is_lookup_due(self, now_ms: int) -> bool:
        elapsed_ms = abs(now_ms - self._lookup_ms)
        if self._unchecked:
            return self._failing_since_ms is None or elapsed_ms >= _LOOKUP_RETRY_MS
        return self._has_ungated_records and elapsed_ms >= _LOOKUP_INTERVAL_MS

    def _look_up(self, waiting: Offsets, now_ms: int) -> None:
        """Look up the cut topics, and follow them."""
        self._lookup_ms = now_ms
        try:
            self._follow(find_cut_topics(self._connection, self._topics), waiting)
        except MoldauError as error:
            self.obstacles = self.obstacles | dict.fromkeys(self._unchecked, f"the cuts cannot be looked up: {error}")
            self._failing_since_ms = self._failing_since_ms or now_ms
            if self._unchecked and now_ms - self._failing_since_ms < _LOOKUP_INTERVAL_MS:
                return
            logger.warning("the cuts of capture connectors cannot be looked up: %s", error)
        else:
            self._has_ungated_records = False
        self._failing_since_ms = None
        self._unchecked.clear()

    def _follow(self, found: list[CutTopic], waiting: Offsets) -> None:
        """Start and replace followers, so that each source topic with usable cuts has one."""
        obstacles = self._find_obstacles(found)
        wanted = {topic.name: {source for source in topic.sources if not obstacles[source]} for topic in found}
        for name, follower in list(self._followers.items()):
            if follower.sources != wanted.get(name):
                self._unchecked |= follower.sources
                self._close(follower)
        positions = {**waiting, **self._reader.positions, **self.positions}
        for topic in found:
            sources = wanted[topic.name]
            if sources and topic.name not in self._followers:
                fed = {partition: offset for partition, offset in positions.items() if partition[0] in sources}
                offset = resume_offset(self._connection, topic, fed)
                self._followers[topic.name] = CutFollower(topic, offset, fed, self._reader, self._options)
                self._timed_out -= sources
        self.obstacles = obstacles

    def _find_obstacles(self, found: list[CutTopic]) -> dict[str, str]:
        """Return, for each source topic, why it has no usable cuts, or "" if it has."""
        obstacles = dict.fromkeys(self._topics, NO_CUTS)
        for topic in found:
            offset, why = self._abandoned.get(topic.name, (0, ""))
            obstacles |= dict.fromkeys(topic.sources, why if topic.newest.offset < offset else "")
        for source, count in Counter(source for topic in found for source in topic.sources).items():
            if count > 1:
                names = " and ".join(topic.name for topic in found if source in topic.sources)
                obstacles[source] = (
                    f"{names} have cuts; if a connector was removed or renamed, delete its old cut topic"
                )
        return obstacles

    def _report_reread(self, follower: CutFollower) -> None:
        """Show the weaker guarantee while the views follow a connector's reread, and log when that begins."""
        why = REREADING if follower.is_rereading and not self._options.awaits_rereads else ""
        if any(self.obstacles.get(source) != why for source in follower.sources):
            self.obstacles = self.obstacles | dict.fromkeys(follower.sources, why)
            if why:
                self._warnings.warn("views of %s may now differ from the database: %s", _listed(follower.sources), why)

    def _check_progress(self, follower: CutFollower, now_ms: int) -> None:
        """Stop following a cut topic if a record has no cut, or if the wait for a transaction's end has timed out."""
        since_ms = follower.stalled_since_ms
        # A run with `once` ends before its own wait could time out, so it counts from the connector's last commit.
        if self._once and not follower.has_unread and follower.gate.is_inside_transaction:
            since_ms = follower.newest_ms
        if topic := follower.topic_without_cut():
            why = f"{topic} has records that were written without a cut"
        elif since_ms is not None and now_ms - since_ms >= self._options.cut_timeout_ms:
            why = "capture did not finish a transaction within moldau.cuts.timeout.ms"
            self._timed_out |= follower.sources
        else:
            return
        logger.warning("views of %s may now show part of a database transaction: %s", _listed(follower.sources), why)
        self._abandoned[follower.topic.name] = follower.next_offset, why
        self.obstacles = self.obstacles | dict.fromkeys(follower.sources, why)
        self._close(follower)

    def _report(self, now_ms: int) -> None:
        """Update `problem`, and log the beginning of a stall."""
        stalled: set[str] = set()
        awaited = "the rest of a database transaction; check the capture connector"
        for follower in self._followers.values():
            if follower.stalled_since_ms is not None and now_ms - follower.stalled_since_ms >= _STALL_REPORT_MS:
                stalled |= follower.sources
                if follower.is_rereading and self._options.awaits_rereads:
                    awaited = "capture to read a table again, which cascade.reread.interval.ms may delay"
        problem = ""
        if stalled:
            problem = (
                f"views of {_listed(stalled)} wait for {awaited}. "
                f"They move on after moldau.cuts.timeout.ms={self._options.cut_timeout_ms}"
            )
            if problem != self.problem:
                logger.warning("%s", problem)
        elif self._timed_out:
            problem = (
                f"views of {_listed(self._timed_out)} have moved on after moldau.cuts.timeout.ms, and may show part "
                "of a database transaction; check the capture connector"
            )
        self.problem = problem


def joined_sources(engine: StreamEngine) -> dict[str, str]:
    """Return the topics that cannot be gated because of a stream-table join, each with that reason.

    Such a stream waits for the end of the table. A gate would make the table wait for the stream.
    """
    topics: set[str] = set()
    for topic in engine.plan.inputs:
        if awaited := engine.join_tables.awaited(topic, 0):
            topics.update([topic], (table for table, _ in awaited))
    return dict.fromkeys(topics, "cuts are not used for the inputs of a stream-table join")


def _listed(topics: Collection[str]) -> str:
    return ", ".join(sorted(topics))
