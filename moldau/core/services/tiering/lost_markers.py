"""Rewrites transaction markers that a leader lost with its disk or in an unclean election.

The coordinator has already finished these transactions, so it will not send their markers again. Without a marker, a
transaction stays open in the log, and blocks uploads and `read_committed` consumers forever.

A segment is uploaded only after its transactions have ended. The segment's remote index therefore shows which
transactions were aborted. If remote storage lacks the outcome, the transaction is only reported.
"""

from __future__ import annotations

import logging
from collections.abc import Generator
from typing import Any, NamedTuple

from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state.late_transaction import TransactionWatch
from moldau.core.log.producer_state.state_manager import ProducerTxnState
from moldau.core.log.producer_state.transactions import build_marker
from moldau.core.log.remote.jobs import Job, LoadIndex
from moldau.core.log.remote.manifest import Claim, SegmentIndex
from moldau.core.log.remote.remote_log import RemoteLog
from moldau.core.replication.partition import Partition

logger = logging.getLogger("moldau.server")


def hanging_problem(log: PartitionLog, watch: TransactionWatch, timeout_max_ms: int, now_ms: int) -> str:
    """Return a message if an overdue transaction blocks the upload of closed segments, and "" otherwise."""
    first = log.producers.first_open()
    if not watch.is_late(first, timeout_max_ms, now_ms) or first is None or first >= log.segments[-1].base_offset:
        return ""
    return f"the transaction at offset {first} is overdue: see `moldau txn list --hanging` and `moldau txn abort`"


class LostMarker(NamedTuple):
    producer_id: int
    state: ProducerTxnState
    commit: bool


def find_lost_markers(log: PartitionLog, remote: RemoteLog, claim: Claim) -> Generator[Job, Any, list[LostMarker]]:
    """Find the lost markers of transactions that are open in the local log, but have ended in remote storage.

    The leader calls this after it has compared the manifest (the list of remote segments) with its log.
    """
    manifest = remote.manifest
    lost = []
    if manifest is None or not manifest.segments or log.producers.first_open() is None:
        return []
    for producer_id, state in list(log.producers.transactions.items()):
        offset = state.first_offset
        if not 0 <= offset < manifest.end_offset:
            continue
        segment = manifest.segments[manifest.position_of(offset)]
        # Check that the remote segment holds this very transaction. If the cluster was restored from a backup and has
        # taken over the remote data, its coordinator may still have to end the transaction.
        is_own = manifest.generation == claim.generation and segment.base_offset <= offset
        is_same_record = is_own and log.leader_epochs.epoch_at(offset) == manifest.epoch_at(offset) >= 0
        if is_same_record or segment.end_offset <= remote.uploaded_offset:
            index: SegmentIndex = yield LoadIndex(remote.path, segment)
            is_aborted = any(txn.producer_id == producer_id and txn.last_offset >= offset for txn in index.aborted)
            lost.append(LostMarker(producer_id, state, commit=not is_aborted))
    return lost


def write_marker(partition: Partition, lost: LostMarker, now_ms: int) -> None:
    """Append a lost transaction marker. Raise KafkaError on failure.

    Do nothing if the transaction's state has changed meanwhile, or the producer has written to this leader.
    """
    log = partition.log
    producer_id, state, commit = lost
    if log.producers.transactions.get(producer_id) != state or _has_written(partition, producer_id):
        return  # the producer's next marker will also end the transaction whose marker was lost
    partition.append(build_marker((producer_id, state.epoch), state.coordinator_epoch, now_ms, commit=commit))
    logger.warning(
        "%s-%d had lost the end marker of the transaction at offset %d. The transaction was %s",
        log.topic,
        log.partition,
        state.first_offset,
        "committed and may lack records" if commit else "aborted",
    )


def _has_written(partition: Partition, producer_id: int) -> bool:
    """Return whether the producer's last batch was written in the current leader epoch."""
    state = partition.log.producers.state(producer_id)
    log = partition.log
    return state is not None and log.leader_epochs.epoch_at(state[1][-1][2]) == partition.leader_epoch
