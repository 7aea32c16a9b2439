"""A DSL stream together with what SQL knows about its rows."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from enum import IntEnum
from typing import NamedTuple

from moldau.streams.dsl.stream import Stream


class Changes(IntEnum):
    """What can happen to a row after it was emitted."""

    NONE = 0
    CORRECTIONS = 1  # results of windows, which only idleness can make wrong
    UPDATES = 2


class WindowBound(NamedTuple):
    """A field that is `offset_ms` after the start of the tumbling window of `size_ms` with the record's timestamp."""

    size_ms: int
    offset_ms: int


@dataclass(frozen=True)
class Relation:
    """The values of `stream` are Structs with SQL's fields. Its retractions carry the old values.

    `key`: fields in which no two current rows are equal, with NULL equal to NULL. It is empty for at most one row, and
    None if rows may repeat. `times`: the fields that, in whole milliseconds and plus the given number, are the record's
    timestamp. Neither they nor `windows` are ever null, and a relation with UPDATES has none of them. `grace`: how far
    the records may be out of order. `grows`: whether the number of rows has no bound, unlike that of a keyed table.
    """

    stream: Stream
    changes: Changes
    key: tuple[str, ...] | None = None
    times: Mapping[str, int] = field(default_factory=dict)
    windows: Mapping[str, WindowBound] = field(default_factory=dict)
    grace: timedelta = timedelta(0)
    grows: bool = True

    @property
    def fields(self) -> list[str]:
        return list(self.stream._step.value.schema)

    def with_fields(self, stream: Stream, passed: Mapping[str, str]) -> Relation:
        """Return the same rows in `stream`. `passed` has the old name of each field that has kept its value."""
        new_names = {old: new for new, old in passed.items() if new == old or passed.get(old) != old}
        has_key = self.key is not None and new_names.keys() >= set(self.key)
        return replace(
            self,
            stream=stream,
            key=tuple(new_names[name] for name in self.key or ()) if has_key else None,
            times={new: self.times[old] for new, old in passed.items() if old in self.times},
            windows={new: self.windows[old] for new, old in passed.items() if old in self.windows},
        )
