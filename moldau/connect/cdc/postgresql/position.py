"""Encodes and decodes the PostgreSQL connector's source offset.

The offset has Debezium's fields, so Moldau and Debezium can each continue from an offset of the other.

    lsn_commit          every transaction that committed before this LSN is in the topics
    moldau_commit       inside a transaction: the LSN of its commit
    moldau_changes      inside a transaction: how many of its changes are in the topics
    lsn, lsn_proc       the LSN of the last change
    txId, ts_usec       the id and time of that change's transaction
    moldau_snapshot     the tables that a snapshot has yet to read, and the last key read
    moldau_hidden_keys  the tables that wait to be read again, because an update may have changed a key
    moldau_lists        a checksum of the lists that select tables; only Moldau's offsets have it
    moldau_log          which server's log the offset belongs to (offset_check.py)
    moldau_owner        the connector's id (takeover.py)
    moldau_setup        the slot and publication of a connector with a setup of its own (setup/own_setup.py)
    moldau_trigger      present if the connector creates the event trigger by default (setup/identity_trigger.py)
"""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.records import Position, Scalar
from moldau.core.base.errors import ConfigError

Transaction = tuple[int, int, int]  # commit LSN, transaction id and commit time


class Cursor(msgspec.Struct):
    """A snapshot's progress in a table: all rows up to `after` are in the topic.

    The rows are ordered by `columns`, or by a hash of these columns if `is_hashed` is true.
    """

    columns: list[str]
    types: list[int]
    is_hashed: bool
    after: list[str]


class PendingTable(msgspec.Struct, omit_defaults=True):
    """A table that a snapshot has not finished."""

    table: TableId
    # True if consumers have no earlier rows of this table. A change of a row that the snapshot has not reached yet can
    # then be skipped, because the snapshot will send that row.
    is_new: bool = True
    condition: str | None = None
    cursor: Cursor | None = None


@dataclass(slots=True)
class StreamPlace:
    """The position up to which the replication stream has been read."""

    lsn: int
    commit: int = 0  # the commit LSN of the open transaction, or 0 between transactions
    changes: int = 0
    change_lsn: int = 0
    xid: int | None = None
    time_us: int = 0
    # False if Debezium wrote the offset. Such an offset points to `change_lsn` inside the transaction `xid`.
    is_ours: bool = True
    last: Transaction | None = None  # the last transaction that this run has begun to read


def to_position(place: StreamPlace, pending: list[PendingTable], lists: int) -> dict[str, Scalar]:
    """Encode the replication position and the tables with unfinished snapshots as a Debezium offset."""
    last = place.change_lsn if place.commit else place.lsn
    position: dict[str, Scalar] = {
        "lsn": last,
        "lsn_proc": last,
        "lsn_commit": place.lsn,
        "txId": place.xid,
        "ts_usec": place.time_us,
        "moldau_lists": lists,
    }
    if not place.is_ours:
        position |= {"lsn": place.change_lsn, "lsn_proc": place.change_lsn, "lsn_events_processed": place.changes}
        del position["moldau_lists"]
    elif place.commit:
        position |= {"moldau_commit": place.commit, "moldau_changes": place.changes}
    if pending:
        position["moldau_snapshot"] = pack(pending)
        if any(table.is_new for table in pending):
            position |= {"snapshot": "INITIAL", "snapshot_completed": False}
    return position


def from_position(position: Position | None) -> tuple[StreamPlace | None, list[PendingTable]]:
    """Decode a stored offset into the replication position and the tables with unfinished snapshots.

    The position is None if the connector must begin anew, for example because Debezium did not finish its snapshot.
    Raise ConfigError if the offset is malformed.
    """
    if position is None:
        return None, []
    pending = unpack(position["moldau_snapshot"], list[PendingTable]) if "moldau_snapshot" in position else []

    def number(name: str) -> int:
        value = position.get(name) or 0
        if not isinstance(value, int) or value < 0:
            raise ConfigError(f"{name} in the stored offset is not a number; correct or reset the connector's offsets")
        return value

    last = number("lsn_proc") or number("lsn")
    xid = number("txId") or None
    time_us = number("ts_usec")
    if "moldau_lists" in position:
        commit = number("moldau_commit")
        changes = number("moldau_changes")
        return StreamPlace(number("lsn_commit"), commit, changes, last, xid, time_us), pending
    is_snapshot = position.get("snapshot") in (True, "true", "INITIAL")
    if is_snapshot and not pending and not (position.get("snapshot_completed") or position.get("last_snapshot_record")):
        return None, []
    if not last:
        raise ConfigError("the stored offset has no lsn; correct or reset the connector's offsets")
    if is_snapshot and not pending:
        return StreamPlace(last, 0, 0, last, None, time_us, is_ours=False), []
    changes = number("lsn_events_processed") or 1
    return StreamPlace(number("lsn_commit"), 0, changes, last, xid, time_us, is_ours=False), pending
