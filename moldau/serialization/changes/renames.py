"""A field follows its column through the renames that capture reports.

If another column later takes the field's name, the earlier rows lack its values. A table then stops, even with
`errors="skip"`, and prints the argument that it needs. With `value=dict`, any rename does that.

    renames=[("cents", None, 1798371000000), ("exact_cents", "cents", 1798371000000)]

Each item has the old name, the new name or `None` for a drop, and a time by which the change was done. It applies to
earlier records, unless their header already reports it. Debezium reports no renames, so declare them with exact times.
A stream does not stop. Without `renames=`, its field gets the column that has that name in each event.

Implementation:

Finds the column of each field in the events before and after a table's columns were renamed.

A field names the column that had its name after the declared renames. It follows that column through later renames. If
one of those gives its name to another column, earlier and later events disagree about what the field is.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

DeclaredRename = tuple[str, str | None, int]  # old name, new name, and a time in milliseconds by which it was done


class Rename(NamedTuple):
    """`new` is None for a dropped column. `is_reread`: the connector then sends all rows again."""

    old: str
    new: str | None
    is_reread: bool = False


class ColumnReplaced(Exception):
    """The rows of earlier events have another column's values in `field`, or none. `renames` must be declared."""

    def __init__(self, field: str, renames: Sequence[Rename]) -> None:
        super().__init__(field)
        self.field = field
        self.renames = renames


class ColumnNames:
    """For an event whose header has `reported`, and whose timestamp has reached the first `done` of `declared`."""

    def __init__(self, declared: Sequence[DeclaredRename], done: int, reported: Sequence[Rename]) -> None:
        self._undeclared = list(reported)
        self._pending: list[Rename] = []
        for index, (old, new, _) in enumerate(declared):
            if match := next((rename for rename in self._undeclared if rename[:2] == (old, new)), None):
                self._undeclared.remove(match)
            elif index >= done:  # the header alone does not tell: it begins again when a connector is reset
                self._pending.append(Rename(old, new))

    def of_fields(self, fields: Iterable[str], columns: Collection[str]) -> dict[str, str]:
        """Return the column of each field that has one in the event."""
        found = {}
        for field in fields:
            column = _name_before(field, self._pending)
            if column not in columns:
                column = _name_after(column, [rename for rename in self._undeclared if rename.new is not None])
            if column is not None and column in columns:
                found[field] = column
        return found

    def of_all(self, columns: Iterable[str]) -> dict[str, str]:
        """Like `of_fields`, with a field for each column."""
        return {field: column for column in columns if (field := _name_after(column, self._pending)) is not None}

    def check(self, columns: dict[str, str]) -> None:
        """Raise ColumnReplaced if a field's column is not the one that it had in earlier events."""
        for field, column in columns.items():
            related = _related(column, self._undeclared)
            if related and not related[-1].is_reread and _name_before(column, related) != field:
                raise ColumnReplaced(field, related)


def checked_renames(renames: Iterable[Sequence[object]]) -> tuple[DeclaredRename, ...]:
    """Raises ValueError."""
    checked: list[DeclaredRename] = []
    for rename in renames:
        match rename:
            case [str() as old, str() | None as new, int() as time] if not checked or checked[-1][2] <= time:
                checked.append((old, new, time))
            case _:
                raise ValueError(f"renames takes (old, new, time in milliseconds) in order of time, not {rename!r}")
    return tuple(checked)


def _name_after(name: str | None, renames: Sequence[Rename]) -> str | None:
    for rename in renames:
        name = rename.new if name == rename.old else name
    return name


def _name_before(name: str, renames: Sequence[Rename]) -> str | None:
    """None for a column that was added after another one had given up the name."""
    for rename in reversed(renames):
        if name == rename.old:
            return None
        name = rename.old if name == rename.new else name
    return name


def _related(name: str, renames: Sequence[Rename]) -> list[Rename]:
    """The renames that are connected to a name through the names that they share."""
    names = {name}
    while True:
        related = [rename for rename in renames if rename.old in names or rename.new in names]
        wider = names | {part for rename in related for part in (rename.old, rename.new) if part is not None}
        if wider == names:
            return related
        names = wider
