"""Before it reads the binlog, the connector checks that its offset belongs to the server's history.

| what happened | the task |
|---|---|
| a restart, a crash, a failover by GTIDs, a purge of files that were read | continues |
| the server is a replica that has not reached the offset yet | fails and is restarted until it has |
| a restore, a reset of the binlog, the promotion of a lagging replica | stops, and no restart clears that |
| a purge of changes that were not read | fails |

In the last two cases, reset the offsets or set `snapshot.mode=when_needed`. Either takes a new snapshot.

- An offset of Debezium or of an older release is checked less until the task has run once. A restore is then noticed
  only if the server lacks the offset's position or GTIDs.
- Without GTIDs, the task fails if the offset's own file is purged, even if it had no more changes.
- A restore of the data directory is not noticed if the newer binlogs stay, as on another volume. Reset the binlog or
  the offsets after it.

Implementation:
Whether an offset belongs to the server's history, so that the binlog after it continues the topics.

Each offset has a fingerprint: when its file was created, and the last transaction that was written. A server starts a
new file whenever it is restored or reset, so an unchanged file proves the history. With GTIDs the file may be gone or
another server's; then the server must have the offset's GTIDs, and the last of them must be the same transaction.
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
_SEARCHED_EVENTS_MAX = 100_000  # a replica may have committed other transactions before the one that is looked for
_SEARCHED_SOURCES_MAX = 4
_EARLY_EVENTS = 1000
_ANOTHER_SERVER = -1


class Fingerprint(msgspec.Struct, frozen=True, omit_defaults=True):
    """Stored in the offset. Offsets of Debezium and of older releases have none."""

    created_s: int | None = None  # of the offset's file
    last: TransactionMark | None = None
    server_uuid: str | None = None  # MySQL's; of the server that has the offset's file
    unlogged: str | None = None  # `Server.unlogged_gtids`
    place_checksum: int = 0  # a user who alters the offset may leave the fingerprint in it


class ServerHistory:
    """Keeps the fingerprint of the connector's place, and checks it before the binlog is read from there."""

    def __init__(self, settings: BinlogSettings, server: Server, position: Position | None) -> None:
        self._settings = settings
        self._server = server
        self._place: Place | None = None  # the place that the fingerprint describes
        self._fingerprint = Fingerprint()
        self._trail: Trail | None = None
        if position is not None and _FINGERPRINT in position:
            place, fingerprint = stored_place(position), unpack(position[_FINGERPRINT], Fingerprint)
            if fingerprint.place_checksum == _checksum(place):
                self._place, self._fingerprint = place, fingerprint

    def begin(self, place: Place) -> None:
        """Take the fingerprint of a place that the server has just named, and forget the earlier history."""
        self._place, self._trail = place, None
        created_s = last = None
        with suppress(BinlogGone):  # the check before the binlog is read reports it
            created_s, last = self._created_s(place.file), self._last_before(place)
        self._fingerprint = Fingerprint(created_s, last, self._server.uuid, self._server.unlogged_gtids())

    def follow(self, binlog: Binlog) -> None:
        """Take the fingerprints of later places from this reader."""
        self._trail = binlog.trail

    def position(self, place: Place) -> Position:
        """To be merged into the offset of `place`."""
        self._move_to(place)
        return {_FINGERPRINT: pack(structs.replace(self._fingerprint, place_checksum=_checksum(place)))}

    def _move_to(self, place: Place) -> None:
        if place != self._place and self._trail is not None:
            created_s = self._trail.created_s(place.file)
            last = self._trail.last_written(place) or self._fingerprint.last
            self._fingerprint = Fingerprint(created_s, last, self._server.uuid, self._fingerprint.unlogged)
        self._place = place

    def require(self, place: Place) -> None:
        """Raises HistoryLost, or ConfigError if the server is a replica that may still reach `place`."""
        self._move_to(place)
        server, last = self._server, self._fingerprint.last
        if place.server_id == server.id:
            self._require_no_unlogged(place)
        if not server.resumes_by_gtids(place):
            if place.server_id in (None, server.id) and self._has_file(place) is False:
                raise _other_file(place)
        else:
            # Two servers may have one id, unless one replicates from the other.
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
        """For a stream that has `reached` the server's binlog. A reset does not always end the stream's connection."""
        self._require_no_unlogged(place)
        if self._server.log_end() < reached:
            raise HistoryLost(place, "it ends before that")

    def _require_no_unlogged(self, place: Place) -> None:
        """Raises HistoryLost if the server has replicated transactions without logging them, however briefly."""
        before, now = self._fingerprint.unlogged, self._server.unlogged_gtids()
        if before is not None and now and now != before:
            raise HistoryLost(
                place,
                "it has replicated changes without writing them to its binlog",
                "If it is still a replica, add log_slave_updates=ON to [mysqld] in its option file, and restart it",
            )

    def _has_file(self, place: Place) -> bool | None:
        """Whether the server's file is the one that `place` is in. None if it is purged, or has another base name."""
        sizes = self._server.log_sizes()
        if place.file not in sizes:
            newest = next(reversed(sizes))
            is_same_series = newest.rpartition(".")[0] == place.file.rpartition(".")[0]
            return False if is_same_series and order_of(newest, 0) < place.order else None
        created_s, last = self._fingerprint.created_s, self._fingerprint.last
        if sizes[place.file] < place.pos or (created_s is not None and created_s != self._created_s(place.file)):
            return False
        if last is None or last.server_id != self._server.id or last.file not in sizes:
            return True
        # The file's time is in whole seconds.
        return last.pos < sizes[last.file] and self._read_transaction(Place(last.file, last.pos), last.gtid) == last

    def _require_transactions(self, place: Place, last: TransactionMark | None) -> TransactionMark | None:
        """Returns the server's copy of `last`, unless its binlog does not have it any more."""
        gtids, gtid = GtidSet(place.gtids or ""), last.gtid if last else None
        if missing := gtids.missing_from(self._server.executed_gtids(), gtid):
            lost = HistoryLost(place, f"it lacks the transaction {missing}")
            if self._server.is_replicating():
                raise ConfigError(f"the connector waits for this replica to catch up. If it never does, {lost}")
            raise lost
        theirs = self._find_transaction(gtids, gtid) if gtid else None
        if last and theirs and not last.is_same(theirs):
            raise HistoryLost(place, f"its transaction {gtid} is not the one that the connector has read")
        return theirs

    def _last_before(self, place: Place) -> TransactionMark | None:
        if not (place.gtids and self._server.has_gtids):
            return self._early_transaction(place)
        gtids = GtidSet(place.gtids)
        own = self._server.uuid or f"-{self._server.id}-"
        candidates = sorted(gtids.last_gtids(), key=lambda gtid: own not in gtid)[:_SEARCHED_SOURCES_MAX]
        marks = filter(None, (self._find_transaction(gtids, gtid) for gtid in candidates))
        return max(marks, key=lambda mark: mark.order, default=None)

    def _early_transaction(self, place: Place) -> TransactionMark | None:
        """Without GTIDs the last one is costly to find. An early one also tells apart two files of one second."""
        with suppress(BinlogGone, DumpEnded), closing(self._probe(Place(place.file, 4))) as binlog:
            for _ in range(_EARLY_EVENTS):
                if (event := binlog.next(1.0)) is not None and event.end >= place.pos:
                    break
            return None if binlog.trail.awaits_change else binlog.trail.last_written(place)
        return None

    def _find_transaction(self, gtids: GtidSet, gtid: str) -> TransactionMark | None:
        before = gtids.without(gtid)
        return self._read_transaction(Place(next(iter(self._server.log_sizes())), 4, before), gtid)

    def _read_transaction(self, start: Place, gtid: str | None) -> TransactionMark | None:
        """The first transaction after `start` that has this GTID. None if the server does not send it."""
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
        with closing(self._probe(Place(file, 4))) as binlog:
            while (created_s := binlog.trail.created_s(file)) is None:
                binlog.next(1.0)
            return created_s

    def _probe(self, start: Place) -> Binlog:
        return Binlog(self._settings, self._server, start, is_probe=True)


def _other_file(place: Place) -> HistoryLost:
    return HistoryLost(place, f"its file {place.file} is not the one that the connector has read")


def _checksum(place: Place) -> int:
    return zlib.crc32(f"{place.file} {place.pos} {place.gtids}".encode())
