"""Declares the tables of a `StateProjection`, and reads and writes their rows in batches.

    NAME           stream (key), version, state, and the chosen columns
    NAME_subjects  stream and subject (key): the persons whose values a stream's events have revealed to `evolve`
    NAME_inexact   stream (key): the streams whose JSON does not give their state back; see `row_json`

The next events are usually applied to the stored state, so its JSON must come back unchanged. It is therefore passed as
text, and its type on PostgreSQL is `json`: `jsonb` would reorder the keys of a dict.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from sqlalchemy import JSON, BigInteger, Column, Connection, MetaData, Table, Text, bindparam, cast, select
from sqlalchemy.dialects import postgresql, sqlite
from sqlalchemy.ext.compiler import compiles

from moldau.core.base.batching import batched
from moldau.eventstore.events.typed_json import JsonMismatch
from moldau.eventstore.projections.current_states.columns import FieldColumn
from moldau.eventstore.projections.current_states.row_json import RowJson
from moldau.eventstore.states.state_codec import StateNotStorable

_STREAMS_PER_STATEMENT = 500  # keeps a statement below the databases' limits on parameters


class StateJson(JSON):
    """The type of the column `state`. The name of this class is part of the table's stored fingerprint."""


@compiles(StateJson, "sqlite")
def _as_text(*_: Any, **__: Any) -> str:
    """Declare the column as text. In a column declared as JSON, SQLite would round a state that is a bare number."""
    return "TEXT"


class StoredRow(NamedTuple):
    """A stream's version and the JSON of its state, as they were read from the table."""

    version: int
    state: str
    is_exact: bool


class NewRow(NamedTuple):
    """The parameters that write a stream's row, and the subjects to add for it."""

    values: dict[str, Any]
    subjects: Collection[str]
    is_exact: bool


class StateTables:
    """The tables of one `StateProjection`."""

    def __init__(self, name: str, codec: RowJson, columns: Sequence[FieldColumn]) -> None:
        self._codec = codec
        self._columns = columns
        metadata = MetaData()
        self.states = Table(
            name,
            metadata,
            Column("stream", Text, primary_key=True),
            Column("version", BigInteger, nullable=False),
            Column("state", StateJson, nullable=False),
            *[Column(column.name, column.type, index=True) for column in columns],
        )
        self.subjects = Table(
            f"{name}_subjects",
            metadata,
            Column("stream", Text, primary_key=True),
            Column("subject", Text, primary_key=True, index=True),
        )
        self.inexact = Table(f"{name}_inexact", metadata, Column("stream", Text, primary_key=True))
        self.all = [self.states, self.subjects, self.inexact]

    def decode(self, row: StoredRow) -> Any:
        """Return the state of an exact row. Raise JsonMismatch if it does not fit the state's current type."""
        return self._codec.decode(row.state)

    def encode(self, stream: str, version: int, state: Any, subjects: Collection[str]) -> NewRow:
        """Return the row for a state. Raise StateNotStorable if the state has no JSON form."""
        try:
            text, is_exact = self._codec.encode(state)
        except JsonMismatch as error:
            raise StateNotStorable(f"the state of stream {stream!r} cannot be written as JSON: {error}") from None
        values = {column.name: column.value_in(state) for column in self._columns}
        values |= {"moldau_stream": stream, "version": version, "moldau_state": text}
        return NewRow(values, subjects, is_exact)

    def read(self, database: Connection, streams: Collection[str]) -> dict[str, StoredRow]:
        """Return the rows of those streams that have one."""
        columns = self.states.c
        marked = self.inexact.c.stream
        query = select(columns.stream, columns.version, cast(columns.state, Text), marked)
        query = query.outerjoin_from(self.states, self.inexact, marked == columns.stream)
        rows = {}
        for batch in batched(streams, _STREAMS_PER_STATEMENT):
            for stream, version, state, mark in database.execute(query.where(columns.stream.in_(batch))).all():
                rows[stream] = StoredRow(version, state, is_exact=mark is None)
        return rows

    def write(self, database: Connection, rows: Mapping[str, NewRow], existing: Mapping[str, StoredRow]) -> None:
        """Update the rows of the streams in `existing`, and insert the others.

        No other process can write in between, because the transaction has locked the view's checkpoint.
        """
        key = bindparam("moldau_stream", type_=Text)
        text = bindparam("moldau_state", type_=Text)
        state = text if database.dialect.name == "sqlite" else cast(text, JSON)
        if changed := [row.values for stream, row in rows.items() if stream in existing]:
            database.execute(self.states.update().where(self.states.c.stream == key).values(state=state), changed)
        if added := [row.values for stream, row in rows.items() if stream not in existing]:
            database.execute(self.states.insert().values(stream=key, state=state), added)
        pairs = [{"stream": stream, "subject": subject} for stream, row in rows.items() for subject in row.subjects]
        if pairs:
            insert = sqlite.insert if database.dialect.name == "sqlite" else postgresql.insert
            database.execute(insert(self.subjects).on_conflict_do_nothing(), pairs)
        were_inexact = {stream for stream in rows if stream in existing and not existing[stream].is_exact}
        are_inexact = {stream for stream, row in rows.items() if not row.is_exact}
        _delete(database, self.inexact, were_inexact - are_inexact)
        if marks := [{"stream": stream} for stream in are_inexact - were_inexact]:
            database.execute(self.inexact.insert(), marks)

    def rewrite(self, database: Connection, stream: str, row: NewRow, old: StoredRow) -> None:
        """Update one row. If the database rejects its values, the transaction stays usable."""
        with database.begin_nested():
            self.write(database, {stream: row}, {stream: old})

    def remove(self, database: Connection, streams: Collection[str]) -> None:
        """Delete everything that the tables hold of some streams."""
        for table in self.all:
            _delete(database, table, streams)

    def take_streams_of(self, database: Connection, subject: str) -> Sequence[str]:
        """Return a limited number of a subject's streams, and remove the subject from them."""
        columns = self.subjects.c
        query = select(columns.stream).where(columns.subject == subject).limit(_STREAMS_PER_STATEMENT)
        streams = database.scalars(query).all()
        database.execute(self.subjects.delete().where(columns.subject == subject, columns.stream.in_(streams)))
        return streams


def _delete(database: Connection, table: Table, streams: Collection[str]) -> None:
    for batch in batched(streams, _STREAMS_PER_STATEMENT):
        database.execute(table.delete().where(table.c.stream.in_(batch)))
