"""Checks that the stored offset belongs to this server's write-ahead log (WAL).

The facts that this check needs are stored in the offset, as an `Evidence`.

A different cluster or timeline is easy to detect. A server restored from a disk snapshot is harder to detect: it has
the same timeline, and its slot is behind the offset, exactly as after a harmless crash. To tell these cases apart, the
log between the slot and the offset is read again. It must look like this:

    slot ... last captured transaction ... (no transaction) ... offset

The slot may already be past the last captured transaction. In that case the server still has the transaction, because a
restore to an earlier time would have moved the slot back. The connector advances the slot only after the records are in
the topics.

The rows of a table snapshot belong to no streamed transaction. So before the connector reads such rows, it writes a
logical message to the WAL. This message is called the *mark*. The check then expects the mark in the log, just like the
last transaction.
"""

from __future__ import annotations

import logging
import uuid
from collections.abc import Generator
from contextlib import closing, suppress

import msgspec
import psycopg

from moldau.connect.cdc.postgresql import pgoutput
from moldau.connect.cdc.postgresql.advice import changes_lost
from moldau.connect.cdc.postgresql.connections import Connection, Connections
from moldau.connect.cdc.postgresql.pgoutput import BEGIN, DATA, KIND_AT, MESSAGE, format_lsn, parse_lsn
from moldau.connect.cdc.postgresql.position import StreamPlace, Transaction
from moldau.connect.cdc.postgresql.replication import MESSAGES_SINCE, ReplicationStream
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.cdc.postgresql.slot import WATERMARK, Slot, enable_failover, find_slot, why_lost
from moldau.connect.cdc.postgresql.timelines import ServerLog, Timeline, identify
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.connector import StoredStop
from moldau.connect.records import Position, Scalar
from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.connect")

_FIELD = "moldau_log"
_MARK = """
SELECT pg_current_wal_insert_lsn()::text, pg_logical_emit_message(false, %s, %s)::text, txid_current(),
       set_config('synchronous_commit', 'local', true)
"""
_RESTORED = "the server was restored from a backup, or replaced by a standby that lagged"


class Mark(msgspec.Struct, array_like=True):
    """A logical message that the connector wrote before a snapshot, and the LSNs before and after it."""

    start: int
    end: int
    content: str


class Evidence(msgspec.Struct, omit_defaults=True):
    """What the connector has seen of the server's log. It is stored in the offset to detect a restore.

    The changes of `publication` were read from the LSN `since` to the LSN `offset`. `last` is the last transaction in
    that range.
    """

    system: str
    publication: str
    since: int
    offset: int
    timeline: Timeline | None = None  # None on a standby, whose timeline may change while it streams
    last: Transaction | None = None
    mark: Mark | None = None

    @property
    def relied_on(self) -> int:
        """The LSN up to which the server's log must be unchanged for the captured records to be valid."""
        return max(self.since, self.last[0] + 1 if self.last else 0, self.mark.end if self.mark else 0)


class History:
    """Checks that the stored offset is valid in the server's log, and opens the replication stream there.

    Call `can_resume` if there is an offset. Call `start_anew` if there is none, or if it cannot be resumed.
    """

    def __init__(self, connections: Connections, connection: Connection, settings: PostgresSettings) -> None:
        self._connections = connections
        self._connection = connection
        self._settings = settings
        self._evidence: Evidence | None = None  # None if nothing is streamed

    def can_resume(self, place: StreamPlace, position: Position, *, has_publication: bool) -> bool:
        """Return whether the stream can continue from the stored offset without losing changes.

        If changes were lost, the result depends on `snapshot.mode`. If the mode allows a new snapshot, return False. If
        it does not, raise StoredStop or ConfigError. This method may modify `place`, the position at which the stream
        starts.
        """
        settings = self._settings
        log = self._identify()
        slot = find_slot(self._connection, settings)
        evidence = self._stored_evidence(place, position, log)
        why = _why_diverged(log, evidence, place)
        is_stored = True
        if why is None and (lost := why_lost(slot, _reached(place), is_ours=place.is_ours)):
            # Do not store this error, so that each start checks again. Some failover tools restore the slot later.
            why = f"replication slot {settings.slot} {lost}"
            is_stored = False
        if why is None and not has_publication:
            why = f"publication {settings.publication} does not exist, and a new one would not apply to earlier changes"
        if why is None:
            assert slot is not None
            if log.end < max(_reached(place), evidence.relied_on):
                raise ConfigError(
                    f"the standby has not replayed the log up to the stored offset {format_lsn(_reached(place))} yet; "
                    "the task waits for it. If the standby cannot catch up, connect to the primary"
                )
            why = self._why_rewritten(slot, evidence, place)
            if why is None:
                place.lsn = max(place.lsn, slot.confirmed)  # an offset of Debezium may lack the commit LSN
                evidence.timeline = _current_timeline(log)
                self._evidence = evidence
                return True
        if not settings.starts_anew_after_stop:
            message = changes_lost(settings, why, is_slot_invalid=slot is not None and slot.is_invalidated)
            raise StoredStop(message) if is_stored else ConfigError(message)
        logger.warning("%s takes a new snapshot, because %s", settings.name, why)
        settings.counts["lost_slots"] += 1
        return False

    def _stored_evidence(self, place: StreamPlace, position: Position, log: ServerLog) -> Evidence:
        """Read the facts about the server's log from a stored offset. Facts that no longer apply are left out.

        Offsets of Debezium and of older releases store no such facts, and are assumed to belong to this server.
        """
        fresh = Evidence(log.system, self._settings.publication, place.lsn, place.lsn)
        if _FIELD not in position:
            return fresh
        stored = unpack(position[_FIELD], Evidence)
        if stored.offset != place.lsn:  # a user has altered the offset, for example to skip a change
            fresh.system = stored.system
        # The publication has changed. The new publication may not include the stored last transaction.
        elif stored.publication != fresh.publication:
            fresh.system = stored.system
            fresh.timeline = stored.timeline
            fresh.mark = stored.mark
        else:
            return stored
        return fresh

    def _why_rewritten(self, slot: Slot, evidence: Evidence, place: StreamPlace) -> str | None:
        """Read the log again from the slot's position. Return how it differs from what was captured, or None."""
        mark = evidence.mark
        last = evidence.last
        if mark is not None and mark.start >= slot.confirmed and not self._has_mark(mark):
            return f"the log lacks the point {format_lsn(mark.end)} at which rows were last read: {_RESTORED}"
        expected = last if last is not None and last[0] >= slot.confirmed else None
        start = expected[0] if expected else max(slot.confirmed, evidence.since)
        end = max(place.lsn, expected[0] + 1 if expected else 0)
        if start >= end or not place.is_ours:
            return None
        with closing(self._reread(start, end)) as messages:
            transactions = (pgoutput.read_begin(data)[1:] for data in messages if data[KIND_AT] == BEGIN)
            if expected is not None:
                commit, time_us, xid = next(transactions, (0, 0, 0))
                if (commit, xid, time_us + pgoutput.EPOCH_US) != expected:
                    return f"the log lacks the last captured transaction, at {format_lsn(expected[0])}: {_RESTORED}"
            if not place.commit and (unknown := next(transactions, None)):
                return (
                    f"the log has a transaction at {format_lsn(unknown[0])} that the connector never saw, although it "
                    f"had read up to the stored offset {format_lsn(place.lsn)}: {_RESTORED}"
                )
        return None

    def _has_mark(self, mark: Mark) -> bool:
        """Return whether the server's log still has a logical message that the connector wrote."""
        with closing(self._reread(mark.start, mark.end)) as messages:
            contents = (pgoutput.read_message(data).content for data in messages if data[KIND_AT] == MESSAGE)
            return mark.content.encode() in contents

    def _reread(self, start: int, end: int) -> Generator[bytes]:
        """Yield the messages of the transactions that commit between two LSNs, without advancing the slot."""
        with closing(ReplicationStream(self._connections.open(replication=True), self._settings, start)) as stream:
            while True:
                stream.send_status(wants_reply=True)
                for data in stream.receive(self._settings.batch_size, 1.0):
                    if data[0] != DATA:
                        if pgoutput.read_keepalive(data)[0] >= end:
                            return
                    elif data[KIND_AT] == BEGIN and pgoutput.read_begin(data)[1] >= end:
                        return
                    else:
                        yield data

    def _identify(self) -> ServerLog:
        """Query the server's system id, timelines and log end over a temporary replication connection."""
        with closing(self._connections.open(replication=True)) as replication:
            return identify(replication)

    def usable_slot(self) -> Slot | None:
        """Return the existing slot for a start without an offset, or None if a slot must be created.

        An invalidated slot is dropped if `snapshot.mode` allows a new snapshot. Otherwise it causes a ConfigError.
        """
        settings = self._settings
        slot = find_slot(self._connection, settings)
        if slot is None or not slot.is_invalidated:
            return slot
        if not settings.starts_anew_after_stop:
            why = f"replication slot {settings.slot} was invalidated by the server"
            raise ConfigError(changes_lost(settings, why, is_slot_invalid=True))
        self._connection.execute("SELECT pg_drop_replication_slot(%s)", [settings.slot])
        return None

    def start_anew(self, lsn: int) -> None:
        """Record the server's identity for a stream that begins anew at `lsn`."""
        log = self._identify()
        self._evidence = Evidence(log.system, self._settings.publication, lsn, lsn, _current_timeline(log))
        self.mark()

    def mark(self) -> None:
        """Write a logical message into the server's log.

        The message lets the connector detect a restore to an earlier time.

        Call this before a snapshot reads rows. It does nothing on a standby or before PostgreSQL 14.
        """
        evidence = self._evidence
        if evidence is None or self._connection.info.server_version < MESSAGES_SINCE:
            return
        content = uuid.uuid4().hex[:16]
        # Ignore errors if the message cannot be written, for example on a standby. The restore check then relies on
        # transactions alone. On success, the statement's commit flushes the message to disk.
        with suppress(psycopg.errors.ObjectNotInPrerequisiteState, psycopg.ProgrammingError, psycopg.InternalError):
            [(start, end, *_)] = self._connection.execute(_MARK, [WATERMARK, content]).fetchall()
            evidence.mark = Mark(parse_lsn(start), parse_lsn(end), content)

    def open_stream(self, place: StreamPlace) -> ReplicationStream:
        """Open the replication stream at `place`.

        Raise ConnectionError if the server was replaced since the task started, and ConfigError if the slot no longer
        has the needed changes.
        """
        settings = self._settings
        evidence = self._evidence
        assert evidence is not None
        replication = self._connections.open(replication=True)
        log = identify(replication)
        if log.system != evidence.system or evidence.timeline not in (None, _current_timeline(log)):
            raise ConnectionError(f"{settings.hostname} now points to another server than when the task started")
        enable_failover(self._connection, replication, settings)
        stream = ReplicationStream(replication, settings, place.lsn)
        # Check the slot again, now that the open stream keeps others from moving it.
        slot = find_slot(self._connection, settings)
        if place.is_ours and (lost := why_lost(slot, place.lsn, is_ours=True)):
            raise ConfigError(changes_lost(settings, f"replication slot {settings.slot} {lost}"))
        return stream

    def position(self, place: StreamPlace) -> dict[str, Scalar]:
        """Return the offset entry that lets the next start check whether `place` belongs to the server's log."""
        evidence = self._evidence
        if evidence is None:
            return {}
        evidence.offset, evidence.last = place.lsn, place.last or evidence.last
        if evidence.mark and evidence.last and evidence.last[0] >= evidence.mark.end:
            evidence.mark = None
        return {_FIELD: pack(evidence)}


def _reached(place: StreamPlace) -> int:
    """Return the LSN up to which the log has been read.

    For an offset that Debezium wrote, the LSN of the last change is used if it is higher.
    """
    return max(place.lsn, 0 if place.is_ours else place.change_lsn)


def _current_timeline(log: ServerLog) -> Timeline | None:
    """Return the current timeline of a primary server, or None for a standby."""
    return log.timelines[-1] if log.timelines and not log.is_standby else None


def _why_diverged(log: ServerLog, evidence: Evidence, place: StreamPlace) -> str | None:
    """Compare the server's cluster, timeline and log end with the stored offset. Describe the mismatch, or return None.

    After a failover, the offset may be in a part of the old timeline that the new primary never received. That is
    harmless if no record was captured from that part. `place` is then moved back to the start of the new timeline.
    """
    if log.system != evidence.system:
        return (
            f"the stored offset belongs to database cluster {evidence.system}, but this is {log.system}: the database "
            "was upgraded with pg_upgrade or loaded from a dump, or this is another server"
        )
    needed = max(_reached(place), evidence.relied_on)
    left_at = log.left_at(evidence.timeline) if evidence.timeline else None
    if evidence.timeline and left_at is not None and left_at < needed:
        if left_at < evidence.relied_on:
            return (
                f"the stored offset {format_lsn(place.lsn)} is on timeline {evidence.timeline.number}, but the "
                f"server's timeline {log.timelines[-1].number} lacks a part of what was read: {_RESTORED}"
            )
        place.lsn = left_at
    elif log.end < needed and not log.is_standby:
        return f"the log ends at {format_lsn(log.end)}, but was read up to {format_lsn(needed)}: {_RESTORED}"
    return None
