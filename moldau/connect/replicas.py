"""Defines sinks that can keep the current rows of a captured table or a view."""

from __future__ import annotations

from abc import ABC
from collections.abc import Callable
from typing import TYPE_CHECKING

from moldau.connect.connector import SinkConnector
from moldau.connect.declared_views import SinkView
from moldau.connect.records import SinkRecord

if TYPE_CHECKING:
    from moldau.connect.runtime.routing import TopicRoutes


class ReplicaSink(SinkConnector, ABC):
    """The base class of sinks that the worker tells about views, and about topics that lack rows."""

    # If `start` sets this to a dict, the worker fills it with the declarations of materialized views, by topic.
    views: dict[str, SinkView] | None = None
    # Set by the worker. It gives a record the types from its headers, for a sink that wants them only in its replicas.
    with_types: Callable[[SinkRecord], SinkRecord] = staticmethod(lambda record: record)
    routes: TopicRoutes | None = None  # Set by the worker. It predicts the names of topics after the transforms.

    @property
    def keeps_replicas(self) -> bool:
        """Whether the sink's settings allow a target that holds the current rows of a captured table."""
        return False

    def replica_for(self, record: SinkRecord) -> str | None:
        """Return the target that keeps the current rows of a record's captured table, or None if there is none.

        A target that stores each change, such as a history, is not a replica.
        """
        del record
        return None

    def replica_of(self, topic: str, *, is_declared: bool) -> str | None:
        """Return the replica of a topic that has no records, or None if none is known.

        `is_declared` says whether the topic declares a captured table.
        """
        del topic, is_declared
        return None

    def mark_incomplete(self, replica: str, partition: int, snapshot: int) -> None:
        """Store that a replica lacks rows. `differences` reports it until a snapshot with a higher id is applied."""

    def differences(self) -> str:
        """Describe known differences between the target and its source, or return "" if there are none.

        The worker calls it even while no records arrive.
        """
        return ""

    def check_target(self) -> None:
        """Raise an error if the target has lost what this task wrote. The worker calls it after each commit."""
