"""The header with which a stream program takes back its result with the same key and value."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from operator import itemgetter
from typing import Any

RETRACTION_HEADER = "moldau.retraction"


def is_retraction(headers: Iterable[tuple[str, Any]]) -> bool:
    return RETRACTION_HEADER in map(itemgetter(0), headers)


def has_retraction(headers: Iterable[Iterable[tuple[str, Any]]]) -> bool:
    """`headers` has those of each record in a batch."""
    return is_retraction(chain.from_iterable(filter(None, headers)))
