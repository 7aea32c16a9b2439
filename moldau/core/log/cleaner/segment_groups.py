"""Groups consecutive segments so that each group is compacted into a single segment, as in Kafka.

A group stays within the limits of a segment: bytes, index bytes, and relative offsets that fit 32 bits.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from moldau.core.base.options import INT_MAX


class SourceSegment(NamedTuple):
    """A segment to compact, with the sizes of its files."""

    base_offset: int
    size: int
    index_size: int
    time_index_size: int


def group_segments_by_size(
    segments: Sequence[SourceSegment], max_bytes: int, max_index_bytes: int, upto: int
) -> list[list[SourceSegment]]:
    """Split `segments` into groups that each fit into one segment. The last segment ends at or before `upto`."""
    groups: list[list[SourceSegment]] = []
    size = index_size = time_index_size = 0
    ends = [*(segment.base_offset for segment in segments[1:]), upto]
    for segment, end in zip(segments, ends, strict=True):
        size += segment.size
        index_size += segment.index_size
        time_index_size += segment.time_index_size
        fits = size <= max_bytes and index_size <= max_index_bytes and time_index_size <= max_index_bytes
        if groups and fits and (segment.size == 0 or end - 1 - groups[-1][0].base_offset <= INT_MAX):
            groups[-1].append(segment)
        else:
            groups.append([segment])
            _, size, index_size, time_index_size = segment
    return groups
