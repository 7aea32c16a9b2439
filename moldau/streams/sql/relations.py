"""Defines `Relation`: a DSL stream with facts about its rows, such as their key and time fields."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from enum import IntEnum
from typing import NamedTuple

from moldau.streams.dsl.stream import Stream
from moldau.streams.dsl.time_rules import DEFAULT_GRACE


class Changes(IntEnum):
    """What can happen to a row after it was emitted."""

    NONE = 0
    # The rows are window results. Such a row changes only if a record arrives after its window has closed.
    CORRECTIONS = 1
    UPDATES = 2


class WindowBound(NamedTuple):
    """Says that a field's value is `offset_ms` after the start of the record's tumbling window.

    The window has the size `size_ms`, and contains the record's timestamp.
    """

    size_ms: int
    offset_ms: int


@dataclass(frozen=True)
class Relation:
    """A stream of SQL rows, with its known properties. The properties decide how later steps are built.

    The values of `stream` are Structs with the query's fields. A retraction carries the old value of its row.

    - `key` lists the fields that identify a current row; NULL counts as equal to NULL. It is empty if there is at most
      one row, and None if rows may repeat.
    - `times` maps each event-time field to the record's timestamp minus that field, in whole milliseconds.
    - `windows` holds the fields that are bounds of the record's window.
    - `grace` is how long results wait for records that are out of order.
    - `grows` means that the number of rows has no bound. A declared table with a primary key counts as bounded.

    The fields in `times` and `windows` are never null. A relation with UPDATES has no such fields.
    """

    stream: Stream
    changes: Changes
    key: tuple[str, ...] | None = None
    times: Mapping[str, int] = field(default_factory=dict)
    windows: Mapping[str, WindowBound] = field(default_factory=dict)
    grace: timedelta = DEFAULT_GRACE
    grows: bool = True

    @property
    def fields(self) -> list[str]:
        return list(self.stream._step.value.schema)

    def with_fields(self, stream: Stream, passed: Mapping[str, str]) -> Relation:
        """Return this relation for a stream that has the same rows, but different fields.

        `passed` maps the new name of each unchanged field to its old name.
        """
        new_names = {old: new for new, old in passed.items() if new == old or passed.get(old) != old}
        has_key = self.key is not None and new_names.keys() >= set(self.key)
        return replace(
            self,
            stream=stream,
            key=tuple(new_names[name] for name in self.key or ()) if has_key else None,
            times={new: self.times[old] for new, old in passed.items() if old in self.times},
            windows={new: self.windows[old] for new, old in passed.items() if old in self.windows},
        )
