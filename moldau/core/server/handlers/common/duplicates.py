"""Limits duplicate names in a request. Up to the limit each duplicate gets a result, as in Kafka."""

from __future__ import annotations

from collections.abc import Collection, Hashable

from moldau.core.server.dispatch.outcomes import CloseConnection

DUPLICATES_MAX = 10


def limit_duplicates(names: Collection[Hashable]) -> None:
    """Raise CloseConnection if `names` has more than `DUPLICATES_MAX` duplicates.

    Call this in a handler that returns a large result for each name. Otherwise, a small request that repeats a name
    could cause a response of several gigabytes.
    """
    if len(names) > DUPLICATES_MAX and len(names) - len(set(names)) > DUPLICATES_MAX:
        raise CloseConnection(f"too many duplicates in a request: {len(names)} names, {len(set(names))} distinct")
