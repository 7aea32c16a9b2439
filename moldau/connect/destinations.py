"""Defines how a source connector asks the worker about its destination topics."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from moldau.client.config import Connection


class Destinations:
    """Answers a source's questions about the topics that it writes to.

    This base class gives the answers that apply without a worker: no topic is renamed, and all topics are new.
    """

    def connection(self) -> Connection | None:
        """Return the worker's connection to its cluster."""
        return None

    def route(self, topic: str) -> str:
        """Return a topic's name after the routing transforms that depend only on the name."""
        return topic

    def passes_tombstones(self, topic: str) -> bool:
        """Return whether the connector's transforms are known to keep the tombstones of a topic."""
        del topic
        return True

    def partition_counts(self, topics: Collection[str]) -> dict[str, int]:
        """Return the partition count of the topic to which each of `topics` is routed.

        The result is keyed by the names in `topics`. Topics that are not known to exist yet are left out. A count stays
        the same until the task restarts.
        """
        return dict.fromkeys(topics, 1)

    def is_compacted(self, topic: str) -> bool:
        """Return whether the destination topic is known to be compacted. `topic` is the name before routing."""
        del topic
        return False

    def has_records(self, topic: str) -> bool:
        """Return whether a record was ever written to the destination topic. `topic` is the name before routing."""
        del topic
        return False
