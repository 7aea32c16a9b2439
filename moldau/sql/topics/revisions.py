"""Orders the successive results of a window by their headers.

Timestamps cannot order them across partitions, because all results have the window's timestamp.
"""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from moldau.serialization.retractions import RETRACTION_HEADER
from moldau.sql.topics.table import TopicBatch

REVISION = pa.field("revision", pa.int32())
_EARLY_HEADER = "moldau.early"
_REVISION_HEADER = "moldau.revision"
_DIGITS_MAX = 9  # a revision with more digits could overflow the int32 column


def revisions(batch: TopicBatch) -> pa.Array:
    """Return a sort key for each record among the results of its window.

    Early results come first, then the first regular result, then its revisions. A retraction follows its result.
    """
    if not batch.may_have_header(_EARLY_HEADER, _REVISION_HEADER, RETRACTION_HEADER):
        return pa.array(np.zeros(len(batch), np.int32))
    numbers = [2 * _revision(headers) + (RETRACTION_HEADER in headers) for headers in map(dict, batch.headers)]
    return pa.array(numbers, REVISION.type)


def _revision(headers: dict[str, bytes | None]) -> int:
    """Return a result's revision number from its headers: -1 for an early result, and 0 by default."""
    if _EARLY_HEADER in headers:
        return -1
    digits = headers.get(_REVISION_HEADER) or b""
    return int(digits) if digits.isdigit() and len(digits) <= _DIGITS_MAX else 0
