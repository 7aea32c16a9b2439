"""Defines the header that marks a retraction.

A stream program writes a retraction to cancel an earlier result that has the same key and value.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from operator import itemgetter
from typing import Any

RETRACTION_HEADER = "moldau.retraction"


def is_retraction(headers: Iterable[tuple[str, Any]]) -> bool:
    return RETRACTION_HEADER in map(itemgetter(0), headers)


def has_retraction(headers: Iterable[Iterable[tuple[str, Any]]]) -> bool:
    """Return whether any record of a batch is a retraction, given the headers of each record."""
    return is_retraction(chain.from_iterable(filter(None, headers)))
