"""How replicas treat a quorum that was recovered from one survivor (`moldau storage recover-quorum`). Pure.

The survivor starts from a snapshot whose epoch and offset are far beyond anything that the old quorum can have reached.
That jump is the fence. A replica whose log is from before it never becomes a candidate, so the old voters cannot
overtake the new quorum. It can only fetch the snapshot, which has the new voters.

The header of that snapshot, and of every later one, says where the survivor's log ended. A replica with more than that
stops instead of dropping it, until the operator accepts the loss. The file `rejoin` beside the log records that:

    EPOCH OFFSET            the log end that may be dropped

Crash safety: the file is replaced atomically, and counts only for a log with this end.
"""

from __future__ import annotations

from typing import NamedTuple

from moldau.core.protocol.stored.raft import SnapshotHeaderRecord
from moldau.core.quorum.entries import LogEntry

EPOCH_JUMP = 1_000_000
OFFSET_JUMP = 1_000_000_000  # broker epochs are offsets, so they jump too

REJOIN_FILE = "rejoin"


class Recovery(NamedTuple):
    """The latest recovery: the epoch of its snapshot, and the end of the log that it was made from."""

    epoch: int
    last_epoch: int
    end_offset: int

    def includes(self, last_epoch: int, end_offset: int) -> bool:
        """Whether a log with this end has nothing that the recovery dropped. Unknown after two recoveries, so False."""
        shorter = (last_epoch, end_offset) <= (self.last_epoch, self.end_offset)
        return shorter and not recovered_between(last_epoch, self.last_epoch)


def recovered_between(earlier_epoch: int, later_epoch: int) -> bool:
    """Whether a recovery separates two epochs. With pre-votes, elections alone raise the epoch only slowly."""
    return later_epoch - earlier_epoch >= EPOCH_JUMP // 2


def recovery_of(header: LogEntry) -> Recovery | None:
    """The recovery that a snapshot's first batch names."""
    for _, record in header.control:
        if isinstance(record, SnapshotHeaderRecord) and record.recovery_epoch:
            return Recovery(record.recovery_epoch, record.recovered_last_epoch, record.recovered_end_offset)
    return None


def encode_rejoin(last_epoch: int, end_offset: int) -> bytes:
    return f"{last_epoch} {end_offset}\n".encode()


def ahead_message(node_id: int, last_epoch: int, end_offset: int) -> str:
    """Why a node stops that has metadata which the recovered quorum lacks, and what to do."""
    return (
        f"the metadata quorum was recovered without node {node_id}, whose metadata log has changes that the cluster no "
        f"longer has (it ends at offset {end_offset} in epoch {last_epoch}). Nothing was removed. To drop those "
        "changes, run `moldau storage recover-quorum --rejoin` with this node's settings and start it again. If the "
        "cluster does not need this node's partitions, leave it stopped and run `moldau cluster leave`"
    )
