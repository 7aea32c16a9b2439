"""Defines how a sink connector asks the worker about its input topics."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import NamedTuple


class Origins(NamedTuple):
    """Answers a sink's questions about the topics that it reads. The defaults apply without a worker.

    Attributes:
        route: Returns a topic's name after the routing transforms that depend only on the name.
        partition_count: Returns the number of a topic's partitions, or 0 if that is not known.
        event_fields: The fields that the transforms fill with facts about each record, such as its offset.
    """

    route: Callable[[str], str] = str
    partition_count: Callable[[str], int] = lambda _: 0
    event_fields: Collection[str] = ()
