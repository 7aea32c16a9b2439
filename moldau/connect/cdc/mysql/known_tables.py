"""Tracks the definitions of the captured tables at the current binlog position, and stores them in the offset.

They must be tracked because the catalog shows only current definitions, and the binlog describes a table only when its
rows change. If the tracked definitions are incomplete, the connector takes an extra snapshot.

The content of records depends on these definitions in only one case: they identify MariaDB's UUID and INET columns,
which the binlog shows as BINARY.
"""

from __future__ import annotations

import msgspec

from moldau.connect.cdc.mysql.columns import ADDRESSES
from moldau.connect.cdc.mysql.offsets import Order
from moldau.connect.cdc.mysql.sql.column_types import ColumnType
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.records import Position

_STATE = "moldau_definitions"


class KnownTable(msgspec.Struct, frozen=True, omit_defaults=True):
    columns: dict[str, ColumnType] = {}
    key: tuple[str, ...] | None = None  # the primary key, or None if it is not known yet
    is_exact: bool = True  # if false, `columns` comes from earlier records, and may not match the table
    is_gone: bool = False
    dropped: tuple[str, ...] = ()  # the names of dropped columns, in lower case
    former_key: tuple[str, ...] | None = None  # preserves the previous primary key while the current `key` is unknown

    @property
    def last_key(self) -> tuple[str, ...] | None:
        """The table's primary key. If the current key is unknown, this is the last known key."""
        return self.former_key if self.key is None else self.key


class _State(msgspec.Struct, omit_defaults=True):
    tables: list[tuple[TableId, KnownTable]] = []  # an empty table name stands for a dropped database
    lists_all: bool = True
    lists_gone: bool = True
    ahead_until: Order | None = None
    temporary: list[TableId] = []


class KnownTables:
    """The definitions of the captured tables at the current binlog position.

    If the encoded definitions exceed `bytes_max`, most columns are left out of the offset. If they are still too large,
    the dropped tables are left out too, and finally all tables.
    """

    def __init__(self, position: Position | None, bytes_max: int) -> None:
        self.is_stored = _STATE in (position or {})
        self._state = unpack(position[_STATE], _State) if position and self.is_stored else _State()
        self._tables = dict(self._state.tables)
        self._bytes_max = bytes_max
        self._is_large = False
        self._packed: str | None = None

    def get(self, table: TableId) -> KnownTable | None:
        return self._tables.get(table)

    def put(self, table: TableId, known: KnownTable) -> None:
        """Store a table's definition. If its key is unknown, remember the last known key."""
        if known.key is None and table in self._tables:
            known = msgspec.structs.replace(known, former_key=self._tables[table].last_key)
        if self._tables.get(table) != known:
            self._tables[table] = known
            self._packed = None

    @property
    def existing(self) -> list[TableId]:
        return [table for table, known in self._tables.items() if not known.is_gone]

    @property
    def lists_all(self) -> bool:
        """Whether this object lists every captured table. If so, a table that is not listed does not exist."""
        return self._state.lists_all and self.ahead_until is None

    def may_have_existed(self, table: TableId) -> bool:
        """Return whether a table of this name may have produced records earlier."""
        return table in self._tables or TableId(table.namespace, "") in self._tables or not self._state.lists_gone

    def note_temporary(self, table: TableId) -> None:
        if not self.may_be_temporary(table):
            self._state.temporary = [*self._state.temporary, table]
            self._packed = None

    def may_be_temporary(self, table: TableId) -> bool:
        """Return whether a session has created a temporary table with the name of this captured table."""
        return table in self._state.temporary

    @property
    def ahead_until(self) -> Order | None:
        """The binlog position at which the stream catches up with the stored table definitions, or None.

        A snapshot sees the database as it is now. Its definitions and rows may therefore reflect DDL that the stream
        has not read yet.
        """
        return self._state.ahead_until

    @ahead_until.setter
    def ahead_until(self, place: Order | None) -> None:
        self._state.ahead_until = place
        self._packed = None

    @property
    def position(self) -> Position:
        """The encoded table definitions. The connector adds them to each source offset."""
        if self._packed is None:
            self._packed = self._pack()
        return {_STATE: self._packed}

    def _pack(self) -> str:
        """Encode the state for the offset, leaving out more and more detail until it fits the size limit."""
        state = self._state
        if not self._is_large:
            packed = pack(msgspec.structs.replace(state, tables=list(self._tables.items())))
            if len(packed) <= self._bytes_max:
                return packed
            self._is_large = True
        essentials = [(table, short) for table, known in self._tables.items() if (short := _essential(known))]
        packed = pack(msgspec.structs.replace(state, tables=essentials, lists_all=False))
        if len(packed) <= self._bytes_max:
            return packed
        if any(known.is_gone for known in self._tables.values()):
            self._tables = {table: known for table, known in self._tables.items() if not known.is_gone}
            state.lists_gone = False
            return self._pack()
        return pack(msgspec.structs.replace(state, tables=[], lists_all=False))


def _essential(known: KnownTable) -> KnownTable | None:
    """Shrink a table's definition to its essential facts. Return None if there are none.

    A fact is essential if a new snapshot cannot recover it. These facts are the table's UUID and INET columns, its
    dropped columns, and whether the table was dropped.
    """
    addresses = {name: kind for name, kind in known.columns.items() if kind.name in ADDRESSES}
    if not (addresses or known.is_gone or known.dropped):
        return None
    return KnownTable(addresses, is_exact=False, is_gone=known.is_gone, dropped=known.dropped)
