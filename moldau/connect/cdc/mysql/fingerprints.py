"""Computes fingerprints of binlog files and transactions, to detect that a server was restored or reset.

After a restore or a reset, the server reuses file names, positions and GTIDs for other transactions. A fingerprint
therefore also has the time of a transaction and the checksum of its first change, which are unlikely to repeat.
"""

from __future__ import annotations

import struct
import uuid
import zlib
from collections import deque

import msgspec

from moldau.connect.cdc.mysql.binlog_event import (
    COMPRESSED_QUERY,
    GTID,
    MARIADB_GTID,
    QUERY,
    TAGGED_GTID,
    TRANSACTION_STARTS,
    Event,
)
from moldau.connect.cdc.mysql.offsets import Order, Place, order_of

_CHANGES = frozenset({QUERY, COMPRESSED_QUERY, 23, 24, 25, 30, 31, 32, *range(166, 172)})
_CHECKED_BYTES = 4096
# How many recent files and transactions to remember. The binlog reader is usually one transaction ahead of the
# connector's offset. It can be further ahead if a server crash left an incomplete transaction in the binlog.
_KEPT = 4


class TransactionMark(msgspec.Struct, frozen=True, array_like=True):
    """The fingerprint of a transaction, and its position in the binlog of the server `server_id`."""

    server_id: int
    file: str
    pos: int
    gtid: str | None
    time_us: int
    checksum: int | None  # None if the transaction is empty

    @property
    def order(self) -> Order:
        return order_of(self.file, self.pos)

    def is_same(self, other: TransactionMark) -> bool:
        """Return whether two fingerprints belong to the same transaction.

        Between different servers, a match of either the time or the checksum is enough. Another server may log its own
        time, or encode the change differently. An empty transaction on the other server matches too.
        """
        same_time = self.time_us == other.time_us
        same_change = self.checksum == other.checksum
        if self.server_id == other.server_id:
            return same_time and same_change
        return same_time or same_change or other.checksum is None


class Trail:
    """The last files and transactions that a binlog reader has seen. Checksums are computed only on request."""

    def __init__(self, server_id: int) -> None:
        self._server_id = server_id
        self._files: deque[tuple[str, int]] = deque(maxlen=_KEPT)
        self._transactions: deque[tuple[str, Event, Event | None]] = deque(maxlen=_KEPT)
        self.awaits_change = False

    def note_file(self, file: str, created_s: int) -> None:
        self._files.append((file, created_s))

    def note(self, file: str, event: Event) -> None:
        """Remember the start of a transaction, or its first change.

        Call this with each event in `TRANSACTION_STARTS`, and with every event while `awaits_change` is true.
        """
        if event.kind in TRANSACTION_STARTS:
            self._transactions.append((file, event, None))
            self.awaits_change = True
        elif event.kind in _CHANGES and not (event.kind == QUERY and event.body.endswith((b"\0BEGIN", b"\0COMMIT"))):
            if len(event.body) > _CHECKED_BYTES:
                event = event._replace(body=event.body[:_CHECKED_BYTES])
            self._transactions[-1] = (file, self._transactions[-1][1], event)
            self.awaits_change = False

    def created_s(self, file: str) -> int | None:
        """Return when the server created a binlog file, or None if the file was not read recently."""
        return dict(self._files).get(file)

    def newest(self) -> TransactionMark | None:
        return self._mark(*self._transactions[-1]) if self._transactions else None

    def last_written(self, place: Place) -> TransactionMark | None:
        """Return the fingerprint of the transaction at a binlog position.

        If the position is between transactions, use the previous transaction. Return None if the transaction was not
        read recently.
        """
        for file, start, change in reversed(self._transactions):
            if order_of(file, start.start - bool(place.event)) < place.order:
                return self._mark(file, start, change)
        return None

    def _mark(self, file: str, start: Event, change: Event | None) -> TransactionMark:
        """Build a transaction's fingerprint from its start event and its first change."""
        gtid, commit_us = read_gtid(start)
        time_us = commit_us or (change or start).time_s * 1_000_000
        checksum = None if change is None else zlib.crc32(_content(change))
        return TransactionMark(self._server_id, file, start.start, gtid, time_us, checksum)


def read_gtid(event: Event) -> tuple[str | None, int | None]:
    """Return the GTID and the original commit time from a transaction's start event. Either is None if unknown."""
    body = event.body
    if event.kind == MARIADB_GTID:
        number, domain = struct.unpack_from("<QI", body)
        return f"{domain}-{event.server_id}-{number}", None
    gtid = commit_us = None
    if event.kind == GTID:
        gtid = f"{uuid.UUID(bytes=body[1:17])}:{int.from_bytes(body[17:25], 'little')}"
    if event.kind != TAGGED_GTID and len(body) >= 49:
        commit_us = int.from_bytes(body[42:49], "little")
        # This bit marks a replicated transaction. The next field then has the commit time on the original server.
        if commit_us >> 55:
            commit_us = int.from_bytes(body[49:56], "little")
    return gtid, commit_us


def _content(change: Event) -> bytes:
    """Return an event's body without the parts that differ on a replica: session data, table number and flags."""
    if change.kind in (QUERY, COMPRESSED_QUERY):
        return change.body[13 + int.from_bytes(change.body[11:13], "little") :]
    return change.body[8:]
