"""What a source can ask the worker about the topics that it writes to."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from moldau.client.config import Connection


class Destinations:
    """Without a worker, no transform renames a topic and all topics are new."""

    def connection(self) -> Connection | None:
        """Return the worker's connection to its cluster."""
        return None

    def route(self, topic: str) -> str:
        """Return the name that the connector's routers give a topic, as far as it depends only on that name."""
        return topic

    def passes_tombstones(self, topic: str) -> bool:
        """Return whether the connector's transforms are known to keep the tombstones of a topic."""
        del topic
        return True

    def partition_counts(self, topics: Collection[str]) -> dict[str, int]:
        """Return how many partitions the topics that `route` names have, by the given names.

        Those that are not known to exist yet are left out. A count stays the same until the task is started again.
        """
        return dict.fromkeys(topics, 1)

    def is_compacted(self, topic: str) -> bool:
        """Return whether the topic that `route` names is known to be compacted."""
        del topic
        return False

    def has_records(self, topic: str) -> bool:
        """Return whether a record was ever written to the topic that `route` names."""
        del topic
        return False
