"""A transform with the settings that every step of a chain has."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from moldau.connect.transforms.base import Predicate, Record, Transform
from moldau.connect.transforms.line_decisions import Apply
from moldau.connect.transforms.missing_fields import MissingFields


class Step(NamedTuple):
    """A configured transform. `name` is its alias in `transforms`, and `type` is as the user wrote it."""

    name: str
    type: str
    transform: Transform
    predicate: Predicate | None = None
    negate: bool = False
    missing_fields: MissingFields | None = None
    passes_deletes: bool = False  # set by `passes.deletes`
    keeps_excerpts: bool = False  # set by `keeps.excerpts`
    has_strict_masks: bool = False  # set by the connector's `moldau.masks.strict`

    @property
    def is_user_code(self) -> bool:
        return self.type.startswith("python:")

    def look_at(self, keys: Iterable[Any], values: Iterable[Any]) -> None:
        """Note the fields of the records that reach the step."""
        if self.missing_fields is not None and self.missing_fields.unseen:
            self.missing_fields.look_at(keys if self.transform.on_key else values)

    def applies_to(self, record: Record) -> bool:
        return self.predicate is None or bool(self.predicate.test(record)) is not self.negate

    def with_predicate(self, apply: Apply) -> Apply:
        return apply if self.predicate is None else lambda record: apply(record) if self.applies_to(record) else record
