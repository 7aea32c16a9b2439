"""The dependencies of a quorum replica: I/O and timers, the configured nodes, and the state machine."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, Protocol

from moldau.core.base.clock import Clock
from moldau.core.base.executors import Executor
from moldau.core.base.files import Files
from moldau.core.log.partition_log import PartitionLog
from moldau.core.net.node_client import NodeAddress, NodeClient
from moldau.core.quorum.entries import LogEntry
from moldau.core.quorum.voters import Voter, VoterEndpoint

log = logging.getLogger("moldau.quorum")


def _no_timer(_after_ms: int, _call: Callable[[], None]) -> None:
    """A single-node quorum needs no timers."""


def _no_choice(_count: int) -> int:
    return 0


class QuorumEnvironment(NamedTuple):
    """I/O, time and randomness. `defer` runs a call in the next loop iteration.

    The rest is for a quorum of several nodes. `after` runs a call after some milliseconds. `random(n)` returns 0 to n -
    1. `renew` replaces the metadata log with an empty one that starts at an offset. `fail` stops the node with a
    message.
    """

    files: Files
    clock: Clock
    worker: Executor
    defer: Callable[[Callable[[], None]], None]
    links: NodeClient | None = None
    after: Callable[[int, Callable[[], None]], None] = _no_timer
    random: Callable[[int], int] = _no_choice
    renew: Callable[[int], PartitionLog] | None = None
    fail: Callable[[str], None] = log.critical


class QuorumNodes(NamedTuple):
    """The quorum as this node's configuration describes it.

    `voters`: `controller.quorum.voters`, without directory ids. `bootstrap`: where else to ask for the leader.
    `endpoints`: this node's controller listeners. `listener`: the listener name for connections to controllers.
    """

    cluster_id: str | None = None
    voters: tuple[Voter, ...] = ()
    bootstrap: tuple[NodeAddress, ...] = ()
    endpoints: tuple[VoterEndpoint, ...] = ()
    listener: str = "CONTROLLER"


class StateMachine(Protocol):
    """Consumes the log. It gets each committed entry once, through `restore`, `replay` or `committed`."""

    def restore(self, entries: Iterator[LogEntry]) -> None:
        """A snapshot replaces everything so far."""

    def replay(self, entries: Iterable[LogEntry]) -> None:
        """Apply, in order, entries that were committed under another leader or in an earlier epoch."""

    def lead(self, epoch: int) -> None:
        """This node leads, and everything committed before was replayed: `append` may be called from now on."""

    def follow(self, epoch: int, leader_id: int) -> None:
        """Another node leads, or none (-1). Roll back uncommitted appends; `replay` delivers any that do commit."""

    def committed(self, offset: int) -> None:
        """On the leader: its appends below `offset` are committed."""

    def failed(self, end_offset: int) -> None:
        """Entries from `end_offset` on will never be committed: they could not be written, or not be synced."""
