"""Finds out whether the keys of a topic are too coarse for its revisions.

A revision has the timestamp of the result that it replaces, or follows the retraction of that result. If a key's record
had another timestamp, the revision therefore overwrites a different result, such as that of a newer window.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

WINDOW_KEYS_ADVICE = (
    "call with_key() with the group's fields and window_start, write to a new topic with create=True, and rebuild"
)
COARSE_KEYS = (
    "a revised result replaces another result that has the same key. If a Python program writes these windows, "
    + WINDOW_KEYS_ADVICE
)
_SAMPLED_KEYS = 10_000


class RevisedKeys:
    """Remembers the last timestamp of a sample of keys. It must see every batch that has a correction."""

    def __init__(self) -> None:
        self._times: dict[bytes, int] = {}

    def are_coarse(
        self, keys: Iterable[bytes | None], times: list[int], revisions: Container[int], retractions: Container[int]
    ) -> bool:
        """Return whether a revision in a batch replaces another result. The containers hold indexes of records."""
        are_coarse = False
        for index, (key, time) in enumerate(zip(keys, times, strict=True)):
            if key is None or (key not in self._times and len(self._times) >= _SAMPLED_KEYS):
                continue
            is_same = self._times.get(key, time) == time
            if index not in retractions:
                are_coarse |= index in revisions and not is_same
                self._times[key] = time
            elif is_same:
                self._times.pop(key, None)
        return are_coarse
