"""Applies the column clauses of an ALTER TABLE to a table's definition, and decides whether its rows stay the same."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from moldau.connect.cdc.mysql.known_tables import KnownTable
from moldau.connect.cdc.mysql.sql.column_types import ColumnType, keeps_values, retyped
from moldau.connect.cdc.mysql.sql.ddl import ColumnEdit


class Edited(NamedTuple):
    """The result of applying an ALTER TABLE to a table's definition."""

    table: KnownTable
    # Maps each renamed column to its new name, and each dropped column to None. All steps apply simultaneously.
    steps: dict[str, str | None]
    cause: str | None  # why the table must be read again, or None
    # The captured columns that now have a different kind of type. They are listed by their new names.
    retyped: list[str]


def edited(before: KnownTable, edits: Sequence[ColumnEdit], is_captured: Callable[[str], bool]) -> Edited:
    """Apply the column clauses of one ALTER TABLE to a definition, and decide whether the table must be read again.

    All clauses refer to the columns by the names that they had before the statement.
    """
    spellings = {name.lower(): name for name in before.columns}
    freed = {edit.old.lower() for edit in edits if edit.old and (edit.new or "").lower() != edit.old.lower()}
    dropped = {*before.dropped, *(edit.old.lower() for edit in edits if edit.old and edit.new is None)}
    kept = dict(before.columns)
    added = {}
    key = before.key or ()
    new_names: dict[str, str | None] = {}
    steps: dict[str, str | None] = {}
    causes = []
    is_exact = before.is_exact
    for edit in edits:
        name = (edit.old or edit.new or "").lower()
        exists = name in spellings and (edit.old is not None or name not in freed)
        if edit.is_conditional and before.is_exact and exists == (edit.old is None):
            continue
        old = edit.old and spellings.get(name, edit.old)
        old_type = kept.pop(old, None) if old else None
        if edit.new and (new_type := edit.type or old_type):
            added[edit.new] = new_type
        is_exact &= old is None or old_type is not None
        stays = edit.new is not None and (old in key or is_captured(edit.new))
        if old is not None and old != edit.new:
            new_names[old] = edit.new
            if is_captured(old):
                steps[old] = edit.new if stays else None
        if old is not None and (old_type is None or not before.is_exact):
            if stays or is_captured(old):
                causes.append(f"the column {old} was changed, and its earlier definition is not known")
        elif edit.new is None and old in key:
            causes.append(f"the key column {old} was dropped")
        elif stays and (cause := _why_values_differ(edit, old, old_type, dropped, is_captured)):
            causes.append(cause)
    columns = kept | added
    new_key = None if before.key is None else tuple(filter(None, (new_names.get(name, name) for name in key)))
    dropped -= {name.lower() for name in columns}
    after = KnownTable(columns, new_key, is_exact, dropped=tuple(sorted(dropped)))
    earlier = {new: kind for old, kind in before.columns.items() if (new := new_names.get(old, old))}
    return Edited(after, steps, next(iter(causes), None), list(filter(is_captured, retyped(earlier, added))))


def _why_values_differ(
    edit: ColumnEdit,
    old: str | None,
    old_type: ColumnType | None,
    dropped: set[str],
    is_captured: Callable[[str], bool],
) -> str | None:
    """Return why a column that exists after the edit may have values that were never sent, or None if it has none.

    `old` is the column's earlier name, as the table spelled it. `dropped` has names in lower case.
    """
    assert edit.new is not None
    if edit.new.lower() in dropped:
        return f"the column {edit.new} was dropped and added again"
    if edit.sets_values or (old is not None and not is_captured(old)):
        return f"existing rows got values for the column {edit.new}"
    if old_type and edit.type and not keeps_values(old_type, edit.type):
        return f"the new type of the column {edit.new} may have changed its values"
    return None
