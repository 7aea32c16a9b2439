"""Defines the result of a schema comparison. The module `explanations` turns it into sentences."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple


class SchemaDifference(NamedTuple):
    """One reason why a reader's schema cannot read a writer's data.

    `str()` returns the registry's message. `kind` is Confluent's name for the difference, and `path` is its location in
    the reader's schema.

    `field` is the location in a record, such as `lines[].price`, or empty for the whole value. `written` is what the
    writer's schema has there: a type, enum symbols or a limit. `read` is the same for the reader's schema. `causes` are
    the differences inside a union's branch.
    """

    kind: str
    path: str
    why: str
    field: str = ""
    written: str = ""
    read: str = ""
    causes: tuple[SchemaDifference, ...] = ()

    def __str__(self) -> str:
        return f"{self.kind} at {self.path}: {self.why}"


def as_messages(differences: Iterable[SchemaDifference]) -> list[str]:
    """Return the messages of the differences in order, without duplicates."""
    return list(dict.fromkeys(map(str, differences)))
