"""Defines how replicas treat a quorum that was recovered from one survivor (`moldau storage recover-quorum`).

The survivor starts from a snapshot whose epoch and offset are far beyond anything that the old quorum can have reached.
This jump fences the old voters: a replica whose log ends before the jump never becomes a candidate. Such a replica can
only fetch the snapshot, which lists the new voters.

The header of that snapshot, and of every later snapshot, says where the survivor's log ended. A replica with a longer
log would lose records by loading the snapshot. It therefore stops until the operator accepts that loss. The file
`rejoin` beside the log records this decision:

    EPOCH OFFSET            the log end that may be dropped

Crash safety: the file is replaced atomically. It has no effect unless the log ends at exactly this epoch and offset.
"""

from __future__ import annotations

from typing import NamedTuple

from moldau.core.protocol.stored.raft import SnapshotHeaderRecord
from moldau.core.quorum.entries import LogEntry

EPOCH_JUMP = 1_000_000
OFFSET_JUMP = 1_000_000_000  # this also raises broker epochs, which are offsets in the metadata log

REJOIN_FILE = "rejoin"


class Recovery(NamedTuple):
    """Describes the latest quorum recovery: the epoch of its snapshot, and where the surviving node's log ended."""

    epoch: int
    last_epoch: int
    end_offset: int

    def includes(self, last_epoch: int, end_offset: int) -> bool:
        """Return whether the recovered quorum has all records of a log that ends at this epoch and offset.

        Also return False if the log predates an earlier recovery, because the two logs then cannot be compared.
        """
        shorter = (last_epoch, end_offset) <= (self.last_epoch, self.end_offset)
        return shorter and not recovered_between(last_epoch, self.last_epoch)


def recovered_between(earlier_epoch: int, later_epoch: int) -> bool:
    """Return whether two epochs are so far apart that a forced quorum recovery must lie between them.

    Pre-votes keep ordinary elections from raising the epoch that fast.
    """
    return later_epoch - earlier_epoch >= EPOCH_JUMP // 2


def recovery_of(header: LogEntry) -> Recovery | None:
    """Return the quorum recovery that a snapshot's header records, or None."""
    for _, record in header.control:
        if isinstance(record, SnapshotHeaderRecord) and record.recovery_epoch:
            return Recovery(record.recovery_epoch, record.recovered_last_epoch, record.recovered_end_offset)
    return None


def encode_rejoin(last_epoch: int, end_offset: int) -> bytes:
    """Encode the `rejoin` file. The file permits dropping the metadata log if the log ends at this epoch and offset."""
    return f"{last_epoch} {end_offset}\n".encode()


def ahead_message(node_id: int, last_epoch: int, end_offset: int) -> str:
    """Return the error message for a node that must stop because its metadata is ahead of the recovered quorum."""
    return (
        f"the metadata quorum was recovered without node {node_id}. This node's metadata log has changes that the "
        f"cluster lacks (it ends at offset {end_offset} in epoch {last_epoch}). Nothing was removed. To drop those "
        "changes, run `moldau storage recover-quorum --rejoin` with this node's settings and start it again. If the "
        "cluster does not need this node's partitions, leave the node stopped and run `moldau cluster leave`"
    )
