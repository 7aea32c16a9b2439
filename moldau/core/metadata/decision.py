"""The result of a controller operation: the records to append, and the response once they are committed."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from moldau.core.base.errors import Refusal

A = TypeVar("A")

# A declared message of `core.protocol.stored.metadata`.
MetadataRecord = Any

# The controller mutation quota (KIP-599): called with the number of partitions to create or delete, and may reject.
MutationQuotaCheck = Callable[[int], Refusal | None]


def unlimited(_partitions: int) -> None:
    """No mutation quota."""


@dataclass(frozen=True, slots=True)
class Decision(Generic[A]):
    """Records that take effect atomically, possibly none, and the response."""

    records: list[MetadataRecord]
    answer: A
