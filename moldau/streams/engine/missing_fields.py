"""Warns if an aggregation reads a dict field that no record has, because its sum would silently be 0.

The field may just be rare, so the warning normally waits for many records. It is logged at once if a record has a field
with a very similar name, which suggests a typo.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass, field
from difflib import SequenceMatcher
from itertools import islice
from typing import Any

from moldau.streams.columnar.batch import ColumnBatch
from moldau.streams.dsl.aggregate_kinds import Takes
from moldau.streams.dsl.topology import AggregationNode, InputNode, Step
from moldau.streams.dsl.values.expressions import FieldExpr, fields_of
from moldau.streams.dsl.values.field_types import RECORD_MARK

logger = logging.getLogger("moldau.streams")

_ENOUGH_RECORDS = 1000
_NAMES_MAX = 200
_SIMILARITY_MIN = 0.82  # high enough that "amount" and "account" (0.77) do not count as similar


@dataclass
class _FieldSearch:
    """Searches records for one field, and remembers a similar name in case the field is misspelled."""

    aggregation: str
    name: str
    is_optional: bool
    read_names: set[str]  # all fields that the aggregation reads; never suggested as corrections
    records: int = 0
    other_names: set[str] = field(default_factory=set)
    correction: str | None = None

    def finds(self, values: list[Any]) -> bool:
        """Return whether any value has the field. For a dotted path, only the first part is checked."""
        first = self.name.partition(".")[0]
        for value in values:
            if not isinstance(value, dict):
                continue
            if self.name in value or first in value:
                return True
            self.records += 1
            for name in islice(value.keys() - self.other_names, _NAMES_MAX - len(self.other_names)):
                self.other_names.add(name)
                if isinstance(name, str) and name not in self.read_names and _is_similar(first, name):
                    self.correction = name
        return False

    def warn(self) -> None:
        logger.warning(
            "the aggregation %s reads the field %r as null, because none of %d records had that field. %s",
            self.aggregation,
            self.name,
            self.records,
            f"Did you mean {self.correction!r}?"
            if self.correction
            else "Check its name, unless the field is rare or new",
        )


class MissingFields:
    """Detects an aggregated field that is missing from all of the first records."""

    def __init__(self) -> None:
        self._searches: dict[Step, list[_FieldSearch]] = {}

    def look_at(self, step: Step, batch: ColumnBatch) -> None:
        """Stop searching for the fields that occur in this input batch of `step`."""
        if step not in self._searches:
            self._searches[step] = _searches_for(step)
        if self._searches[step]:
            values = batch.selected()
            self._searches[step] = [search for search in self._searches[step] if not search.finds(values)]

    def report(self, *, has_seen_all: bool = False) -> None:
        """Warn once about each field that enough records have lacked, or that looks like a typo.

        `has_seen_all` says that the whole input was checked, so that one record is enough.
        """
        for searches in self._searches.values():
            for search in list(searches):
                if search.correction or search.records >= (1 if has_seen_all else _ENOUGH_RECORDS):
                    searches.remove(search)
                    if search.correction or not search.is_optional:
                        search.warn()


def _searches_for(step: Step) -> list[_FieldSearch]:
    """Return the checks for missing fields in an aggregation's dict input. Each undeclared field gets one check."""
    node = step.what.receiver.own_aggregation if isinstance(step.what, InputNode) else step.what
    if not isinstance(node, AggregationNode) or not node.of.schema.is_open:
        return []
    schema = node.of.schema
    names = {column: ".".join(schema.split(column)[0]) for column in node.columns if not column.startswith(RECORD_MARK)}
    # Require only the fields that are aggregated directly, as in a sum. A field in a count, a condition or a larger
    # expression may be rare on purpose, so it is reported only if it looks like a typo.
    required = {
        names.get(column)
        for aggregate in node.aggregates.values()
        if isinstance(aggregate.of, FieldExpr)
        and aggregate.where is None
        and aggregate.traits.takes is not Takes.PRESENCE
        for column in fields_of(aggregate.of)
    }
    read = set(names.values())
    return [_FieldSearch(node.name, name, name not in required, read) for name in sorted(read - schema.keys())]


def _is_similar(name: str, other: str) -> bool:
    name = name.casefold()
    other = other.casefold()
    if abs(len(name) - len(other)) > 1:
        return False
    return sorted(name) == sorted(other) or SequenceMatcher(None, name, other).ratio() >= _SIMILARITY_MIN
