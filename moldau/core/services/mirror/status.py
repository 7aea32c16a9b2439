"""The state of a node's mirrors, as the metrics and DescribeConfigs report it."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

from moldau.core.protocol.mirrors import BrokerReport


class MirrorReports(Protocol):
    """The read-only view of `MirrorManager` for handlers, which cannot import it without a cycle."""

    @property
    def running(self) -> Collection[str]:
        """The names of the mirrors that are not promoted."""

    def report(self, name: str) -> BrokerReport:
        """Return what this broker knows about an existing mirror."""
