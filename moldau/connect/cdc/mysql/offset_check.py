"""Checks that a stored offset belongs to the server's binlog, so that resuming from it misses no change.

Each offset has a fingerprint: the time when its binlog file was created, and the last transaction that the connector
has captured. A server starts a new binlog file whenever it is restored or reset. So if the server still has the same
file, the offset is valid.

With GTIDs, the connector can also resume if that file was purged, or on another server. The server must then have all
GTIDs of the offset, and the last GTID must still identify the same transaction.
"""

from __future__ import annotations

import zlib
from contextlib import closing, suppress

import msgspec
from msgspec import structs

from moldau.connect.cdc.mysql.binlog import Binlog, BinlogGone, DumpEnded, HistoryLost
from moldau.connect.cdc.mysql.fingerprints import Trail, TransactionMark
from moldau.connect.cdc.mysql.offsets import GtidSet, Order, Place, order_of, stored_place
from moldau.connect.cdc.mysql.server import Server
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.records import Position
from moldau.core.base.errors import ConfigError

_FINGERPRINT = "moldau_fingerprint"
# The maximum number of binlog events to search for a GTID. The search is needed because a replica may commit
# transactions in a different order than its source.
_SEARCHED_EVENTS_MAX = 100_000
_SEARCHED_SOURCES_MAX = 4
_EARLY_EVENTS = 1000
_ANOTHER_SERVER = -1


class Fingerprint(msgspec.Struct, frozen=True, omit_defaults=True):
    """Identifies the binlog that an offset refers to. Offsets of Debezium and of older releases have no fingerprint."""

    created_s: int | None = None  # when the offset's binlog file was created
    last: TransactionMark | None = None
    server_uuid: str | None = None  # the UUID of the server that has the offset's file; MySQL only
    # Used to detect replicated changes that are missing from the binlog. If the server does not log such changes, this
    # is its replication position.
    unlogged: str | None = None
    # A checksum of the offset's position. If a user edits the position, the old fingerprint is ignored.
    place_checksum: int = 0


class ServerHistory:
    """Keeps the fingerprint of the connector's binlog position, and checks it before the binlog is read from there."""

    def __init__(self, settings: BinlogSettings, server: Server, position: Position | None) -> None:
        """Load the binlog fingerprint from the stored offset, so that a different binlog can be detected."""
        self._settings = settings
        self._server = server
        self._place: Place | None = None  # the binlog position that the fingerprint describes
        self._fingerprint = Fingerprint()
        self._trail: Trail | None = None
        if position is not None and _FINGERPRINT in position:
            place = stored_place(position)
            fingerprint = unpack(position[_FINGERPRINT], Fingerprint)
            if fingerprint.place_checksum == _checksum(place):
                self._place = place
                self._fingerprint = fingerprint

    def begin(self, place: Place) -> None:
        """Discard the stored fingerprint, and take a new one at the binlog position where the connector starts over."""
        self._place = place
        self._trail = None
        created_s = last = None
        with suppress(BinlogGone):  # Ignore the error here, because `require` reports it before the binlog is read.
            created_s, last = self._created_s(place.file), self._last_before(place)
        self._fingerprint = Fingerprint(created_s, last, self._server.uuid, self._server.unlogged_gtids())

    def follow(self, binlog: Binlog) -> None:
        """Compute the fingerprints of later positions from the events of this binlog reader."""
        self._trail = binlog.trail

    def position(self, place: Place) -> Position:
        """Return the fingerprint that identifies the binlog at `place`, as an entry for the connector's offset."""
        self._move_to(place)
        return {_FINGERPRINT: pack(structs.replace(self._fingerprint, place_checksum=_checksum(place)))}

    def _move_to(self, place: Place) -> None:
        """Update the fingerprint for a later binlog position, from the events that the binlog reader has seen."""
        if place != self._place and self._trail is not None:
            created_s = self._trail.created_s(place.file)
            last = self._trail.last_written(place) or self._fingerprint.last
            self._fingerprint = Fingerprint(created_s, last, self._server.uuid, self._fingerprint.unlogged)
        self._place = place

    def require(self, place: Place) -> None:
        """Check that the server's binlog continues from `place`, and raise HistoryLost if it does not.

        Raise ConfigError instead if the server is a replica that may still reach `place`.
        """
        self._move_to(place)
        server = self._server
        last = self._fingerprint.last
        if place.server_id == server.id:
            self._require_no_unlogged(place)
        if not server.resumes_by_gtids(place):
            if place.server_id in (None, server.id) and self._has_file(place) is False:
                raise _other_file(place)
        else:
            # Compare the UUID too: two servers may have the same id if neither replicates from the other.
            is_own = (place.server_id, self._fingerprint.server_uuid) == (server.id, server.uuid)
            has_file = self._has_file(place) if is_own and self._fingerprint.created_s is not None else None
            if not has_file:
                if last is not None and not is_own:
                    last = structs.replace(last, server_id=_ANOTHER_SERVER)
                theirs = self._require_transactions(place, last)
                if theirs is None and has_file is False:
                    raise _other_file(place)
                last = theirs or last
        last = last or self._last_before(place)
        self._fingerprint = structs.replace(self._fingerprint, last=last, unlogged=server.unlogged_gtids())

    def require_unbroken(self, place: Place, reached: Order) -> None:
        """Raise HistoryLost if the binlog was reset or has omitted changes while the stream was reading it.

        `reached` is how far the stream has read. This check is needed because a reset does not always end the stream's
        connection.
        """
        self._require_no_unlogged(place)
        if self._server.log_end() < reached:
            raise HistoryLost(place, "it ends before that")

    def _require_no_unlogged(self, place: Place) -> None:
        """Raise HistoryLost if the server has replicated any transaction without writing it to its binlog."""
        before = self._fingerprint.unlogged
        now = self._server.unlogged_gtids()
        if before is not None and now and now != before:
            raise HistoryLost(
                place,
                "the server has replicated changes without writing them to its binlog",
                "If the server is still a replica, add log_slave_updates=ON to [mysqld] in its option file and restart",
            )

    def _has_file(self, place: Place) -> bool | None:
        """Return whether the server still has the same binlog file that the connector read at `place`.

        Return None if that is unknown, because the file was purged or the server's files have another base name.
        """
        sizes = self._server.log_sizes()
        if place.file not in sizes:
            newest = next(reversed(sizes))
            is_same_series = newest.rpartition(".")[0] == place.file.rpartition(".")[0]
            return False if is_same_series and order_of(newest, 0) < place.order else None
        created_s = self._fingerprint.created_s
        last = self._fingerprint.last
        if sizes[place.file] < place.pos or (created_s is not None and created_s != self._created_s(place.file)):
            return False
        if last is None or last.server_id != self._server.id or last.file not in sizes:
            return True
        # A file's time has only whole seconds, so compare the last transaction too.
        return last.pos < sizes[last.file] and self._read_transaction(Place(last.file, last.pos), last.gtid) == last

    def _require_transactions(self, place: Place, last: TransactionMark | None) -> TransactionMark | None:
        """Check that the server has the offset's GTIDs, and that the last GTID still stands for the same transaction.

        `last` is the stored fingerprint of that transaction. Return the fingerprint as read from this server, or None
        if its binlog no longer has the transaction.

        Raise HistoryLost if the check fails. Raise ConfigError instead if the server is a replica that may still catch
        up.
        """
        gtids = GtidSet(place.gtids or "")
        gtid = last.gtid if last else None
        if missing := gtids.missing_from(self._server.executed_gtids(), gtid):
            lost = HistoryLost(place, f"the server lacks the transaction {missing}")
            if self._server.is_replicating():
                raise ConfigError(f"the connector waits for this replica to catch up. If it never does, {lost}")
            raise lost
        theirs = self._find_transaction(gtids, gtid) if gtid else None
        if last and theirs and not last.is_same(theirs):
            raise HistoryLost(place, f"the server's transaction {gtid} is not the one that the connector has read")
        return theirs

    def _last_before(self, place: Place) -> TransactionMark | None:
        """Return the fingerprint of the last transaction before `place`.

        Without GTIDs, return the fingerprint of a transaction near the start of the same binlog file instead.
        """
        if not (place.gtids and self._server.has_gtids):
            return self._early_transaction(place)
        gtids = GtidSet(place.gtids)
        own = self._server.uuid or f"-{self._server.id}-"
        candidates = sorted(gtids.last_gtids(), key=lambda gtid: own not in gtid)[:_SEARCHED_SOURCES_MAX]
        marks = filter(None, (self._find_transaction(gtids, gtid) for gtid in candidates))
        return max(marks, key=lambda mark: mark.order, default=None)

    def _early_transaction(self, place: Place) -> TransactionMark | None:
        """Return the fingerprint of a transaction near the start of the binlog file of `place`, or None.

        Without GTIDs, the last transaction is expensive to find. An early transaction is enough to distinguish two
        files that were created in the same second.
        """
        with suppress(BinlogGone, DumpEnded), closing(self._probe(Place(place.file, 4))) as binlog:
            for _ in range(_EARLY_EVENTS):
                if (event := binlog.next(1.0)) is not None and event.end >= place.pos:
                    break
            return None if binlog.trail.awaits_change else binlog.trail.last_written(place)
        return None

    def _find_transaction(self, gtids: GtidSet, gtid: str) -> TransactionMark | None:
        """Search the server's binlog for a GTID of the set, and return its transaction's fingerprint or None."""
        before = gtids.without(gtid)
        return self._read_transaction(Place(next(iter(self._server.log_sizes())), 4, before), gtid)

    def _read_transaction(self, start: Place, gtid: str | None) -> TransactionMark | None:
        """Return the fingerprint of the first transaction after `start` with this GTID, or None if it is not found."""
        mark = None
        with suppress(BinlogGone, DumpEnded), closing(self._probe(start)) as binlog:
            for _ in range(_SEARCHED_EVENTS_MAX):
                while binlog.next(1.0) is None:
                    pass
                newest = binlog.trail.newest()
                if mark is not None and (newest is None or newest.order != mark.order):
                    break
                if newest is not None and newest.gtid == gtid:
                    mark = newest
                    if not binlog.trail.awaits_change:
                        break
        return mark

    def _created_s(self, file: str) -> int:
        """Read the time when the server created a binlog file from the file's first events."""
        with closing(self._probe(Place(file, 4))) as binlog:
            while (created_s := binlog.trail.created_s(file)) is None:
                binlog.next(1.0)
            return created_s

    def _probe(self, start: Place) -> Binlog:
        """Open a temporary binlog reader that stops at the end of the binlog."""
        return Binlog(self._settings, self._server, start, is_probe=True)


def _other_file(place: Place) -> HistoryLost:
    return HistoryLost(place, f"the server's file {place.file} is not the one that the connector has read")


def _checksum(place: Place) -> int:
    return zlib.crc32(f"{place.file} {place.pos} {place.gtids}".encode())
