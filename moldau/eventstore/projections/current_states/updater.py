"""Implements the handlers of a `StateProjection`.

Invariant: a row holds the fold of all events of its stream up to the row's version. New records are applied to the
stored state if they directly follow that version. In every other case, the stream is read from the store again.

Records are decrypted here, while the view's checkpoint is locked, although the reader has decrypted them before. A
`Forgotten` event of another partition may have been applied since then, and no later event would remove the values.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from types import UnionType
from typing import Any, NamedTuple

from moldau.eventstore.decider import Decider
from moldau.eventstore.errors import StreamDeleted
from moldau.eventstore.events.typed_json import JsonMismatch
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.projections.current_states.tables import NewRow, StateTables, StoredRow
from moldau.eventstore.projections.view_connection import AsyncViewConnection
from moldau.eventstore.records import Recorded
from moldau.eventstore.states.fold import evolve, fold_stream, initial_of


class Selection(NamedTuple):
    """The streams that get a row: their names have the prefix, and they have an event of the type `created_by`."""

    prefix: str
    created_by: type | UnionType | None

    def creates_row(self, events: Sequence[Recorded]) -> bool:
        """Return whether one record's events give a row to a stream that has the prefix."""
        return self.created_by is None or any(isinstance(recorded.event, self.created_by) for recorded in events)


@dataclass
class StateUpdater:
    """Keeps the rows of a `StateProjection` up to date during one run."""

    parts: StoreParts
    decider: Decider[Any, Any]
    tables: StateTables
    selection: Selection

    async def advance(self, database: AsyncViewConnection, batch: Sequence[Recorded]) -> None:
        """Apply a batch of wrapped records, and write the row of each of their streams once."""
        records: dict[str, list[StoredEvent]] = {}
        created = set()
        for wrapped in batch:
            stored, events = wrapped.event
            if stored.stream.startswith(self.selection.prefix):
                records.setdefault(stored.stream, []).append(stored)
                if self.selection.creates_row(events or ()):
                    created.add(stored.stream)
        if not records:
            return
        await self._refresh_keys()
        old = await database.run_sync(self.tables.read, records)
        new = {}
        for stream, following in records.items():
            if stream in old or stream in created:
                with _naming(stream):
                    new[stream] = await self._advanced(stream, old.get(stream), following)
        await self._write(database, new, old)

    async def remove(self, database: AsyncViewConnection, batch: Sequence[Recorded]) -> None:
        """Remove the rows of deleted streams."""
        await database.run_sync(self.tables.remove, [recorded.stream for recorded in batch])

    async def forget(self, database: AsyncViewConnection, recorded: Recorded) -> None:
        """Compute the rows that may hold a forgotten subject's values again, from the events with their masks."""
        subject = recorded.event.subject
        await self._refresh_keys()
        while streams := await database.run_sync(self.tables.take_streams_of, subject):
            old = await database.run_sync(self.tables.read, streams)
            new = {}
            for stream, row in old.items():
                with _naming(stream):
                    new[stream] = await self._loaded(stream, row.version, without={subject})
            await self._write(database, new, old)

    async def _refresh_keys(self) -> None:
        """Drop destroyed keys from the cache. Another process of this view may have applied their `Forgotten`."""
        if self.parts.privacy is not None:
            await self.parts.privacy.keyring.refresh(force=True)

    async def _advanced(self, stream: str, row: StoredRow | None, records: Sequence[StoredEvent]) -> NewRow | None:
        """Return a stream's row after some of its records, or None if the stream turns out to be deleted."""
        version = records[-1].version
        if (row.version if row else 0) + len(records) != version:
            return await self._loaded(stream, version)
        try:
            state = self.tables.decode(row) if row else initial_of(self.decider)()
        except JsonMismatch:  # The state's class was edited, which the runner has reported.
            return await self._loaded(stream, version)
        subjects: set[str] = set()
        events = self.parts.codec.decode_many(await self.parts.reveal(records, subjects))
        return self.tables.encode(stream, version, evolve(self.decider, state, events), subjects)

    async def _loaded(self, stream: str, version: int, without: Collection[str] = ()) -> NewRow | None:
        """Return a row built from the store's events up to `version`, or None if the stream is deleted.

        The subjects in `without` are not listed for the row. Snapshots are not used, because they do not notice an edit
        of `evolve`.
        """
        try:
            fold = await fold_stream(self.parts, self.decider, stream, None, upto=version)
        except StreamDeleted:
            return None
        return self.tables.encode(stream, version, fold.state, fold.subjects.difference(without))

    async def _write(
        self, database: AsyncViewConnection, rows: Mapping[str, NewRow | None], existing: Collection[str]
    ) -> None:
        """Write rows, and remove those that are None."""
        await database.run_sync(self.tables.write, {stream: row for stream, row in rows.items() if row}, existing)
        if deleted := [stream for stream, row in rows.items() if row is None]:
            await database.run_sync(self.tables.remove, deleted)


@contextmanager
def _naming(stream: str) -> Iterator[None]:
    """Add a stream's name to an exception, because a batch has many streams."""
    try:
        yield
    except Exception as error:
        error.add_note(f"while computing the state of stream {stream!r}")
        raise
