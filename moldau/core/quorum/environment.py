"""The dependencies of a quorum replica: I/O and timers, the configured nodes, and the state machine."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, Protocol

from moldau.core.base.clock import Clock
from moldau.core.base.executors import Executor, do_nothing
from moldau.core.base.files import Files
from moldau.core.log.partition_log import PartitionLog
from moldau.core.net.node_client import NodeAddress, NodeClient
from moldau.core.quorum.entries import LogEntry
from moldau.core.quorum.voters import Voter, VoterEndpoint

log = logging.getLogger("moldau.quorum")


def _no_choice(_count: int) -> int:
    """Return 0. This is the default random number source, because a single-node quorum needs no randomness."""
    return 0


class QuorumEnvironment(NamedTuple):
    """Provides a quorum replica with I/O, time and randomness. `defer` runs a call in the next loop iteration.

    The fields with defaults are needed only in a quorum of several nodes. `after` runs a call after some milliseconds.
    `random(n)` returns a number in `range(n)`. `renew` replaces the metadata log with an empty log that starts at a
    given offset. `fail` stops the node with a message.
    """

    files: Files
    clock: Clock
    worker: Executor
    defer: Callable[[Callable[[], None]], None]
    links: NodeClient | None = None
    after: Callable[[int, Callable[[], None]], None] = do_nothing  # a single-node quorum needs no timers
    random: Callable[[int], int] = _no_choice
    renew: Callable[[int], PartitionLog] | None = None
    fail: Callable[[str], None] = log.critical


class QuorumNodes(NamedTuple):
    """The quorum as this node's configuration describes it.

    `voters` comes from `controller.quorum.voters`, and has no directory ids. `bootstrap` lists further addresses to ask
    for the leader. `endpoints` are this node's controller listeners. `listener` is the listener name for connections to
    controllers.
    """

    cluster_id: str | None = None
    voters: tuple[Voter, ...] = ()
    bootstrap: tuple[NodeAddress, ...] = ()
    endpoints: tuple[VoterEndpoint, ...] = ()
    listener: str = "CONTROLLER"


class StateMachine(Protocol):
    """Consumes the log. It gets each committed entry once, through `restore`, `replay` or `committed`."""

    def restore(self, entries: Iterator[LogEntry]) -> None:
        """Replace the whole state with the entries of a snapshot."""

    def replay(self, entries: Iterable[LogEntry]) -> None:
        """Apply, in order, entries that were committed under another leader or in an earlier epoch."""

    def lead(self, epoch: int) -> None:
        """Start leading `epoch`. All earlier entries have been replayed, and `append` may be called from now on."""

    def follow(self, epoch: int, leader_id: int) -> None:
        """Start following `leader_id`, or nobody if it is -1, and roll back uncommitted appends.

        If some of these appends are committed after all, `replay` delivers them again.
        """

    def committed(self, offset: int) -> None:
        """Handle the commit of this leader's appends below `offset`."""

    def failed(self, end_offset: int) -> None:
        """Roll back the entries from `end_offset` on.

        They could not be written or synced, and will never be committed.
        """
