"""Detects when a table's rows move to other partitions of its topic, so that the table can be read again.

A row's partition depends on the number of partitions and on the bytes of its key. Converters put the key's field names
and its schema (or schema id) into these bytes. So rows move even if a key column only gets a new default value.

After a move, a row has records in two partitions, and a sink that lags could apply an older record last. A new snapshot
repairs this, because sinks skip all records that are older than the snapshot.

A row gets another key altogether if a key column starts or stops being hashed, or if its hash gets another length. That
needs a snapshot with any number of partitions, so that sinks can delete the rows with the old keys.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from operator import attrgetter

import msgspec

from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.key_masks import has_hashed_field
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.records import Position, Schema, SourceRecord
from moldau.serialization.changes.snapshot_command import snapshot_command
from moldau.serialization.changes.snapshot_marks import AWAITS_SNAPSHOT, find_mark

_FIELD = "moldau_placements"
_KEY_SCHEMA = attrgetter("key_schema")
_EFFECT = (
    "so rows move to other partitions, and a lagging consumer may keep outdated values. Run {} once "
    "your consumers have caught up. A SQL sink does not need that if it deletes rows that a snapshot lacks"
)
_HASHED = 1 << 32  # added to the checksum of a key that has a hashed field
_NEW_HASH = (
    "the hashing of its key has changed, so its rows may have new keys. A compacted topic keeps the records with the "
    "old keys, and so does a sink that does not delete the rows that a snapshot lacks"
)


class _Placement(msgspec.Struct, array_like=True):
    """The key schema and partition count that determined the partitions of a table's latest records."""

    table: TableId
    key_form: int  # a checksum of the key's fields
    snapshot: int  # the id of the latest snapshot whose records had this key schema
    partitions: int = 0  # 0 until the topic exists
    has_new_form: bool = False  # the key's fields have changed, and no snapshot has begun since


class KeyPlacement:
    """Tracks the key schema and partition count of each table's topic, and reports changes that move rows."""

    def __init__(self, connector: CaptureSource, position: Position | None) -> None:
        self._connector = connector
        stored = unpack(position[_FIELD], list[_Placement]) if position and _FIELD in position else []
        self._placements = {connector.topic(*placement.table): placement for placement in stored}
        self._position: Position | None = None
        # The key schema and headers of each topic's latest record. Further records with the same values need no check.
        self._latest: dict[str, tuple[Schema, object]] = {}
        self._unchecked = set(self._placements)
        # Prevents endless re-reads of a table whose keys alternate between two schemas. Each entry is a change that
        # this run has seen: (topic, old checksum, new checksum). The same change causes only one re-read.
        self._transitions: set[tuple[str, int, int]] = set()
        self._rehashed: set[str] = set()  # the topics whose new key schema has, or replaces, a hashed field
        self._prune_above = 0

    @property
    def position(self) -> Position:
        """The key schemas and partition counts, as entries that the connector adds to its source offset."""
        if self._position is None:
            self._position = {_FIELD: pack(list(self._placements.values()))} if self._placements else {}
        return self._position

    def moved(self, records: Sequence[SourceRecord]) -> list[tuple[TableId, str]]:
        """Record a batch's key schemas, and return the tables whose rows have moved to other partitions.

        Each table comes with the reason, and must be read again. A move is reported only once.
        """
        if len(self._placements) > self._prune_above:
            self._forget_dropped_tables()
        for record in dict(zip(map(id, map(_KEY_SCHEMA, records)), records, strict=True)).values():
            if (schema := record.key_schema) is not None and self._latest.get(record.topic) != (schema, record.headers):
                self._latest[record.topic] = schema, record.headers
                self._note(record, schema)
        moved = []
        for topic, count in self._connector.destinations.partition_counts(self._unchecked).items():
            placement = self._placements[topic]
            effect = _EFFECT.format(snapshot_command(self._connector.name, placement.table))
            if 0 < placement.partitions < count:
                self._connector.history.repartitioned(placement.table)
                moved.append((placement.table, f"its topic now has more partitions, {effect}"))
            elif placement.has_new_form and topic in self._rehashed:
                moved.append((placement.table, _NEW_HASH))
            elif placement.has_new_form and count > 1:
                moved.append((placement.table, f"the name, type or default of a key column changed, {effect}"))
            placement.partitions = count
            placement.has_new_form = False
            self._position = None
            self._unchecked.remove(topic)
            self._rehashed.discard(topic)
        return moved

    def _note(self, record: SourceRecord, schema: Schema) -> None:
        """Store the checksum of a record's key schema.

        If the schema has changed and no new snapshot has begun, mark the table as needing a snapshot.
        """
        topic = record.topic
        table = self._connector.history.table_of(record.topic)
        # If a snapshot of the table is pending, its records will provide the key schema later.
        if table is None or AWAITS_SNAPSHOT in record.headers:
            return
        mark = find_mark(record.headers)
        form = zlib.crc32(msgspec.json.encode(schema.fields, enc_hook=str)) + _HASHED * has_hashed_field(schema)
        snapshot = mark.id if mark else 0
        placement = self._placements.get(topic) or _Placement(table, form, -1)
        transition = topic, placement.key_form, form
        if snapshot > placement.snapshot:
            placement.snapshot = snapshot
            placement.has_new_form = False
        elif form == placement.key_form:
            return
        elif transition not in self._transitions:
            self._transitions.add(transition)
            placement.has_new_form = True
            if (form | placement.key_form) & _HASHED:
                self._rehashed.add(topic)
        placement.key_form, self._placements[topic], self._position = form, placement, None
        self._unchecked.add(topic)

    def _forget_dropped_tables(self) -> None:
        """Forget tables that are no longer captured, so that the stored position stays small.

        This is safe, because a table that is captured again later gets a new snapshot anyway.
        """
        captured = {self._connector.topic(*table) for table in self._connector.history.captured()}
        for topic in self._placements.keys() - captured:
            del self._placements[topic]
            self._latest.pop(topic, None)
            self._unchecked.discard(topic)
        self._prune_above = 2 * len(captured)
        self._position = None
