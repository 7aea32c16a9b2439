"""Compares two catalog states of a table, to decide whether a migration may have changed rows without events.

Such a table must be read again. Examples are a new column with a default, a changed column type, and a detached
partition. Renaming or dropping a column usually needs no read. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from msgspec import structs

from moldau.connect.cdc.postgresql.catalog import is_older
from moldau.connect.cdc.postgresql.migrations.layouts import UNKNOWN, Layout
from moldau.connect.cdc.postgresql.migrations.table_state import Observation, Shape, Storage, TableState

REPLACED = "another table has taken its name"
NEW_KEY = "its key has changed"

_TEXT_TYPES = {25, 1043}  # the oids of text and varchar; a change between them does not affect the records


def as_created(observed: Observation, horizon: int) -> TableState:
    """Reconstruct the state that a new table had when it was created and still empty.

    `horizon` is a transaction id. The table must have been created after that transaction.
    """
    state = observed.state
    filled = {name for leaf in observed.leaves.values() for name in leaf.filled}
    return structs.replace(
        state,
        shape=structs.replace(state.shape, columns=[c for c in state.shape.columns if c.name not in filled]),
        storage={oid: Storage(oid, "") for oid in state.storage if oid == state.oid},
        labels={label: xid if is_older(xid, horizon) else 0 for label, xid in state.labels.items()},
    )


def with_exclusions(state: TableState, numbers: Collection[int]) -> TableState:
    """Return a copy of a table's state, with the given column numbers marked as not captured."""
    columns = [
        structs.replace(column, is_selected=False) if column.number in numbers else column
        for column in state.shape.columns
    ]
    return structs.replace(state, shape=structs.replace(state.shape, columns=columns))


def difference(
    old: TableState,
    observed: Observation,
    layout: Layout | None,
    is_empty: Callable[[int], bool],
    has_streamed_rows: Callable[[int], bool],
) -> str | None:
    """Return why the table has to be read again, or None.

    Args:
        old: The table's stored catalog state.
        observed: The table now.
        layout: The columns of its latest records.
        is_empty: Tells whether the partition with a given oid has no data pages.
        has_streamed_rows: Tells whether a table's new data file holds only rows that were already replicated.
    """
    new = observed.state
    if new.oid != old.oid:
        return REPLACED
    if new.memberships != old.memberships and not {*new.memberships} & {*old.memberships}:
        return "the publication was altered, or temporarily did not include the table"
    if new.shape.key != old.shape.key or (old.shape.is_deferrable and not new.shape.is_deferrable):
        return NEW_KEY
    if any(new.labels.get(label, xid) != xid for label, xid in old.labels.items()):
        return "a label of one of its enum types was renamed"
    return _column_difference(old, observed, layout) or _storage_difference(old, observed, is_empty, has_streamed_rows)


def has_new_expression(old: TableState, new: TableState) -> bool:
    """Return whether the expression of a virtual generated column has changed. Such a change rewrites no row."""
    return any(new.expressions.get(number, oid) != oid for number, oid in old.expressions.items())


def has_unreported_columns(old: Shape, new: Shape, layout: Layout) -> bool:
    """Return whether the captured columns have changed since the table's latest record was produced.

    Adding, renaming and dropping a column count as changes. `layout` has the columns of that record.
    """
    before, now = ([(c.number, c.name) for c in shape.columns if c.is_selected] for shape in (old, new))
    return before != now and layout.columns != [(column.number, column.name) for column in new.columns]


def _column_difference(old: TableState, observed: Observation, layout: Layout | None) -> str | None:
    """Return why a change of the table's columns requires reading it again, or None."""
    before = {column.number: column for column in old.shape.columns if column.is_selected}
    in_records = {name: number for number, name in layout.columns} if layout and layout.oid == old.oid else {}
    filled = {name for leaf in observed.leaves.values() for name in leaf.filled}
    # After a table rewrite, the catalog no longer shows which new columns were filled with a default. Assume that all
    # of them were.
    is_rewritten = any(_first_file(old, oid) != storage.file for oid, storage in observed.state.storage.items())
    for column in observed.state.shape.columns:
        was = before.get(column.number)
        if not column.is_selected or column == was:
            continue
        if was is None and (column.name in filled or is_rewritten):
            return f"its new column {column.name} may have a value in older rows"
        if was is None and column.number <= old.shape.width:
            return f"its column {column.name} was not captured before"
        if was is not None and was.type_oid != column.type_oid and {was.type_oid, column.type_oid} != _TEXT_TYPES:
            return f"the type of its column {column.name} has changed"
        if in_records.get(column.name, UNKNOWN) not in (UNKNOWN, column.number):
            return f"another column has taken the name {column.name}"
    return None


def _first_file(old: TableState, oid: int) -> int:
    """Return the file number that a table or partition had in the state `old`.

    If the table was created later, return its oid, because a new table's file number equals its oid.
    """
    return old.storage[oid].file if oid in old.storage else oid


def _storage_difference(
    old: TableState, observed: Observation, is_empty: Callable[[int], bool], has_streamed_rows: Callable[[int], bool]
) -> str | None:
    """Return why a change of the table's partitions or files requires reading it again, or None."""
    if old.storage.keys() - observed.state.storage.keys():
        return "a partition was detached or dropped"
    for oid, storage in observed.state.storage.items():
        leaf = observed.leaves[oid]
        was = old.storage.get(oid)
        if was is not None and was.links != storage.links:
            return f"its partition {leaf.table} was detached and attached again"
        if was is None and leaf.was_attached and (storage.file != oid or not is_empty(oid)):
            return f"its partition {leaf.table} was attached"
        if storage.file != _first_file(old, oid) and not has_streamed_rows(oid):
            subject = "it" if oid == old.oid else f"its partition {leaf.table}"
            return f"{subject} was truncated, rewritten by ALTER TABLE, or unlogged for a time"
    return None
