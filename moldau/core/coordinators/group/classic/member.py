"""One member of a classic group: its metadata, its assignment and its waiting requests."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass
from typing import Any

from moldau.core.base.pending import Pending

Protocols = tuple[tuple[str, bytes], ...]
Waiter = Pending[Any]


@dataclass(slots=True, kw_only=True)
class ClassicGroupMember:
    """A member of a classic group.

    The fields up to `assignment` are persisted once the group is stable. The others are transient.
    """

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    rebalance_timeout_ms: int
    session_timeout_ms: int
    protocols: Protocols
    assignment: bytes = b""
    # True until the member has received its first join response.
    is_new: bool = False
    waiting_join: Waiter | None = None
    waiting_sync: Waiter | None = None

    @property
    def is_static(self) -> bool:
        return self.instance_id is not None

    @property
    def keeps_session(self) -> bool:
        """Whether the member is waiting for a response, and so keeps its session without heartbeats.

        This is false for a new member, whose first join has its own time limit.
        """
        return not self.is_new and (self.waiting_join is not None or self.waiting_sync is not None)

    def metadata(self, protocol: str | None) -> bytes:
        """Return the member's metadata for `protocol`, or empty bytes if it did not offer the protocol."""
        for name, metadata in self.protocols:
            if name == protocol:
                return metadata
        return b""

    def vote(self, candidates: Container[str]) -> str | None:
        """Return the member's preferred protocol among the candidates.

        Return None if the member supports none of them.
        """
        return next((name for name, _ in self.protocols if name in candidates), None)
