"""Maps declared fields to the columns of change events, across column renames.

Capture connectors report renames in a header. Users can also declare a rename, together with the time when it happened.
Records from before that time are assumed to have the old column name, unless their header already reports the rename.

A field is named after its column, with all declared renames applied. If the column is renamed again later, the field
keeps reading that column.

An undeclared rename may also give the field's name to a different column. Earlier rows then have the wrong values in
that field. A program that reads the events as a table stops until the user declares the rename. A program that reads
them as a stream continues.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

# Describes a column rename as (old name, new name, time in milliseconds). The rename happened no later than that time.
DeclaredRename = tuple[str, str | None, int]


class Rename(NamedTuple):
    """The rename of a column, or its drop if `new` is None.

    `is_reread` means that the connector sends all rows again afterwards.
    """

    old: str
    new: str | None
    is_reread: bool = False


class ColumnReplaced(Exception):
    """A field now refers to a different column than in earlier rows. The user must declare `renames`."""

    def __init__(self, field: str, renames: Sequence[Rename]) -> None:
        """Create the error for a field that refers to a different database column after `renames`."""
        super().__init__(field)
        self.field = field
        self.renames = renames


class ColumnNames:
    """Maps field names to the column names of one change event.

    `reported` lists the renames in the event's header, and `declared` lists the user's renames. `done` is the number of
    declared renames that happened before the event's timestamp.
    """

    def __init__(self, declared: Sequence[DeclaredRename], done: int, reported: Sequence[Rename]) -> None:
        """Match the user's declared column renames with the renames in a change event.

        `done` is the number of declared renames that happened before the event's timestamp.
        """
        self._undeclared = list(reported)
        self._pending: list[Rename] = []
        for index, (old, new, _) in enumerate(declared):
            if match := next((rename for rename in self._undeclared if rename[:2] == (old, new)), None):
                self._undeclared.remove(match)
            # The header does not report this rename, but it may have happened anyway: a connector forgets its renames
            # when it is reset. So decide by the event's time.
            elif index >= done:
                self._pending.append(Rename(old, new))

    def of_fields(self, fields: Iterable[str], columns: Collection[str]) -> dict[str, str]:
        """Map each field to its column in the event. Fields without a column are left out."""
        matches = {}
        for field in fields:
            column = _name_before(field, self._pending)
            if column not in columns:
                column = _name_after(column, [rename for rename in self._undeclared if rename.new is not None])
            if column is not None and column in columns:
                matches[field] = column
        return matches

    def of_all(self, columns: Iterable[str]) -> dict[str, str]:
        """Map field names to all columns of the event.

        Skip a column if the user has declared that it is dropped later.
        """
        return {field: column for column in columns if (field := _name_after(column, self._pending)) is not None}

    def check(self, columns: dict[str, str]) -> None:
        """Raise ColumnReplaced if a field's column has been replaced by a different column since earlier events."""
        for field, column in columns.items():
            related = _related(column, self._undeclared)
            if related and not related[-1].is_reread and _name_before(column, related) != field:
                raise ColumnReplaced(field, related)


def checked_renames(renames: Iterable[Sequence[object]]) -> tuple[DeclaredRename, ...]:
    """Validate the user's `renames` argument and return it as a tuple. Raise ValueError if invalid."""
    checked: list[DeclaredRename] = []
    for rename in renames:
        match rename:
            case [str() as old, str() | None as new, int() as time] if not checked or checked[-1][2] <= time:
                checked.append((old, new, time))
            case _:
                raise ValueError(f"renames must list (old, new, time in milliseconds), oldest first; got {rename!r}")
    return tuple(checked)


def _name_after(name: str | None, renames: Sequence[Rename]) -> str | None:
    """Return a column's name after the renames, or None if the column was dropped."""
    for rename in renames:
        name = rename.new if name == rename.old else name
    return name


def _name_before(name: str, renames: Sequence[Rename]) -> str | None:
    """Return a column's name before the renames, or None for a new column that reuses an old name."""
    for rename in reversed(renames):
        if name == rename.old:
            return None
        name = rename.old if name == rename.new else name
    return name


def _related(name: str, renames: Sequence[Rename]) -> list[Rename]:
    """Return the renames that involve `name`, directly or through a chain of other renames."""
    names = {name}
    while True:
        related = [rename for rename in renames if rename.old in names or rename.new in names]
        wider = names | {part for rename in related for part in (rename.old, rename.new) if part is not None}
        if wider == names:
            return related
        names = wider
