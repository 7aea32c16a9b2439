"""Defines the headers with which a stream program corrects its results.

A retraction cancels an earlier result that has the same key and value. A revision replaces an earlier result. An early
result belongs to an open window, and is replaced later. A record with any of these headers is a correction.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from operator import itemgetter
from typing import Any

RETRACTION_HEADER = "moldau.retraction"
REVISION_HEADER = "moldau.revision"
EARLY_HEADER = "moldau.early"
_CORRECTION_HEADERS = frozenset((RETRACTION_HEADER, REVISION_HEADER, EARLY_HEADER))
_DIGITS_MAX = 18  # A longer revision number could overflow 64 bits.


def is_retraction(headers: Iterable[tuple[str, Any]]) -> bool:
    return RETRACTION_HEADER in map(itemgetter(0), headers)


def has_retraction(headers: Iterable[Iterable[tuple[str, Any]]]) -> bool:
    """Return whether any record of a batch is a retraction, given the headers of each record."""
    return is_retraction(chain.from_iterable(filter(None, headers)))


def is_correction(headers: Iterable[tuple[str, Any]]) -> bool:
    """Return whether a record is a revision, a retraction or an early result."""
    return not _CORRECTION_HEADERS.isdisjoint(map(itemgetter(0), headers))


def has_correction(headers: Iterable[Iterable[tuple[str, Any]]]) -> bool:
    """Return whether any record of a batch is a correction, given the headers of each record."""
    return is_correction(chain.from_iterable(filter(None, headers)))


def revision_of(headers: Iterable[tuple[str, bytes | None]]) -> int:
    """Return a result's revision number: -1 for an early result, and 0 if it has no valid number."""
    by_name = dict(headers)
    if EARLY_HEADER in by_name:
        return -1
    digits = by_name.get(REVISION_HEADER) or b""
    return int(digits) if digits.isdigit() and len(digits) <= _DIGITS_MAX else 0
