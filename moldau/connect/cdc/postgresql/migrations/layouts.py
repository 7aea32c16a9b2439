"""Distinguishes renamed columns from dropped and added columns, by inferring their numbers. It does no I/O.

A column keeps its number (`attnum`) when it is renamed. However, the stream's RELATION messages have only names, and
the catalog shows only the current numbers.

A RELATION message describes the table as it was at some moment between the last stored catalog state and now. Columns
keep their order, and a number is never reused. So there is usually only one way to number the message's columns.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import msgspec

from moldau.connect.cdc.names import in_sequence
from moldau.connect.cdc.postgresql.migrations.table_state import ColumnState, Shape
from moldau.connect.cdc.postgresql.pgoutput import RelationColumn

UNKNOWN = 0  # a placeholder for a column number that is not known
# Groups types into kinds, by oid. A sink cannot keep a column's old values if the column changes to a type of another
# kind.
_KINDS = {17: "bytes", 1082: "date", 1114: "date", 1184: "date", 1083: "time", 1266: "time", 1186: "interval"}
_KINDS |= {114: "json", 3802: "json", 2950: "uuid", 1560: "bits", 1562: "bits"}
# Only the common array types are listed.
_KINDS |= dict.fromkeys((1000, 1005, 1007, 1009, 1015, 1016, 1021, 1022, 1231, 2951), "array")
# The kind of floats and decimals. A change from text or integer to this kind is harmless, because sinks parse the old
# values as decimals. Only a change away from this kind is reported.
_FRACTION = "fraction"
_KINDS |= dict.fromkeys((700, 701, 1700), _FRACTION)

Rename = tuple[str, str | None]  # the old and the new name; the new name is None for a dropped column


class Layout(msgspec.Struct, array_like=True, frozen=True):
    """The columns of a table's latest records."""

    oid: int
    columns: list[tuple[int, str]]  # number and name
    key: list[int]
    is_guessed: bool = False
    kinds: dict[str, str] | None = None  # the kind of each column's type, by column name

    @classmethod
    def of(cls, oid: int, shape: Shape) -> Layout:
        """Return the columns that the replication stream sends for a table with the catalog definition `shape`."""
        columns = [(column.number, column.name) for column in shape.columns]
        return cls(oid, columns, shape.key, kinds=kinds_of(shape.columns))


def kinds_of(columns: Iterable[ColumnState | RelationColumn]) -> dict[str, str]:
    """Return the kind of each column's type, such as "date" or "json", by column name.

    Columns whose type is not in `_KINDS`, such as text and integers, are left out.
    """
    return {column.name: _KINDS[column.type_oid] for column in columns if column.type_oid in _KINDS}


def retyped(old: Layout, new: Layout, steps: Iterable[Rename]) -> list[str]:
    """Return the columns that have changed to another kind of type, such as from "date" to "json".

    `steps` are the renames and drops that lead from `old` to `new`.
    """
    if old.kinds is None or new.kinds is None:
        return []
    before = {name: old.kinds.get(name) for _, name in old.columns}
    for name, target in steps:
        kind = before.pop(name)
        if target is not None:
            before[target] = kind
    changes = {name: (before[name], new.kinds.get(name)) for _, name in new.columns if name in before}
    return [name for name, (was, now) in changes.items() if was != now and (was, now) != (None, _FRACTION)]


def certain_numbers(count: int, earlier: Shape | None, layout: Layout | None, present: Shape) -> list[int] | None:
    """Infer the numbers of the `count` columns in a RELATION message. Return None if they are ambiguous.

    `earlier` and `layout` describe the table before the message, and `present` describes it afterwards.
    """
    known = {column.number for column in earlier.columns} if earlier else set()
    width = earlier.width if earlier else 0
    if layout is not None and not layout.is_guessed:
        numbers = {number for number, _ in layout.columns}
        last = max(numbers, default=0)
        # Leave out dropped columns. Numbers are assigned in ascending order, so a gap in the numbers of `earlier` or
        # `layout` is a dropped column.
        known = {n for n in known | numbers if (n in known or n > width) and (n in numbers or n > last)}
        width = max(width, last)
    alive = {column.number for column in present.columns}
    required = known & alive
    possible = sorted(({*range(width + 1, present.width + 1)} | known | alive) - required - {*present.unsent})
    lacking = count - len(required)
    are_all_added = all(number > width and number in alive for number in possible)
    if lacking in (0, len(possible)) or (are_all_added and 0 < lacking < len(possible)):
        return sorted([*required, *possible[:lacking]])
    return None


def guessed_numbers(columns: Sequence[RelationColumn], layout: Layout | None, present: Shape | None) -> list[int]:
    """Guess the numbers of columns from their names in the previous layout and in the current catalog.

    If the catalog has a name with another type, the message is probably from before that column replaced an older one.
    """
    names = [column.name for column in columns]
    types = {column.name: column.type_oid for column in columns}
    current = present.columns if present else []
    now = {column.name: column.number for column in current}
    alike = {column.name: column.number for column in current if column.type_oid == types.get(column.name)}
    before = {name: number for number, name in layout.columns} if layout else {}
    kept = {name: number for name, number in before.items() if number in now.values()}
    numbers: dict[str, int] = {}
    for candidates in (kept, alike, before, now):
        for name in names:
            if name not in numbers and name in candidates and candidates[name] not in numbers.values():
                numbers[name] = candidates[name]
    return [numbers.get(name, UNKNOWN) for name in names]


def renames(old: Layout, new: Layout, is_selected: Callable[[str], bool]) -> list[Rename]:
    """Return the drops and renames of captured columns that lead from the old layout to the new layout.

    The steps are ordered so that no column is renamed to a name that is still in use.
    """
    names = {number: name for number, name in new.columns if number != UNKNOWN} if old.oid == new.oid else {}
    numbers = {name: number for number, name in new.columns}
    targets: dict[str, str | None] = {name: names[number] for number, name in old.columns if number in names}
    for number, name in old.columns:
        is_by_name = name in numbers and (old.oid != new.oid or UNKNOWN in (number, numbers[name]))
        targets.setdefault(name, name if is_by_name and name not in targets.values() else None)
    targets = {name: to if to and is_selected(to) else None for name, to in targets.items() if is_selected(name)}
    drops = [(name, None) for name, target in targets.items() if target is None]
    moves = {name: target for name, target in targets.items() if target is not None and target != name}
    spare = "moldau_renamed"
    while spare in targets or spare in numbers:
        spare += "_"
    return [*drops, *in_sequence(moves, spare)]
