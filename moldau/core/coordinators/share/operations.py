"""Describes the five APIs of the share coordinator, whose messages share one layout of topics and partitions."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.coordinators.share.shard import Outcome, ShareShard, ShareState
from moldau.core.coordinators.share.state import SharePartitionKey
from moldau.core.protocol.messages import delete_share_group_state as delete
from moldau.core.protocol.messages import initialize_share_group_state as initialize
from moldau.core.protocol.messages import read_share_group_state as read
from moldau.core.protocol.messages import read_share_group_state_summary as summary
from moldau.core.protocol.messages import write_share_group_state as write


class StateOperation(NamedTuple):
    """One API of the share coordinator.

    `decide` handles one partition. `fields` takes the partition's state from before the operation, and returns the
    fields of the response.
    """

    request: type[Any]
    topic_data: type[Any]
    response: type[Any]
    topic_result: type[Any]
    partition_result: type[Any]
    decide: Callable[[ShareShard, SharePartitionKey, Any, int], Outcome]
    fields: Callable[[ShareState], dict[str, Any]] | None = None

    def failed(self, key: SharePartitionKey, error: Refusal | ErrorCode) -> Any:
        """Return the PartitionResult that reports an error."""
        refusal = error if isinstance(error, Refusal) else Refusal(error)
        return self.partition_result(key.partition, refusal.code, refusal.message)


INITIALIZE = StateOperation(
    initialize.InitializeShareGroupStateRequest,
    initialize.InitializeStateData,
    initialize.InitializeShareGroupStateResponse,
    initialize.InitializeStateResult,
    initialize.PartitionResult,
    ShareShard.initialize,
)
READ = StateOperation(
    read.ReadShareGroupStateRequest,
    read.ReadStateData,
    read.ReadShareGroupStateResponse,
    read.ReadStateResult,
    read.PartitionResult,
    ShareShard.read,
    lambda state: {
        "state_epoch": state.state_epoch,
        "start_offset": state.start_offset,
        "state_batches": [read.StateBatch(*offsets) for offsets in state.ranges],
        "log_epoch": state.log_epoch.leader_epoch,
        "log_epoch_start": state.log_epoch.start_offset,
    },
)
WRITE = StateOperation(
    write.WriteShareGroupStateRequest,
    write.WriteStateData,
    write.WriteShareGroupStateResponse,
    write.WriteStateResult,
    write.PartitionResult,
    ShareShard.write,
)
DELETE = StateOperation(
    delete.DeleteShareGroupStateRequest,
    delete.DeleteStateData,
    delete.DeleteShareGroupStateResponse,
    delete.DeleteStateResult,
    delete.PartitionResult,
    lambda shard, key, _request, _wall_ms: shard.delete(key),
)
SUMMARIZE = StateOperation(
    summary.ReadShareGroupStateSummaryRequest,
    summary.ReadStateSummaryData,
    summary.ReadShareGroupStateSummaryResponse,
    summary.ReadStateSummaryResult,
    summary.PartitionResult,
    lambda _shard, _key, _request, _wall_ms: None,
    lambda state: {
        "state_epoch": state.state_epoch,
        "leader_epoch": state.leader_epoch,
        "start_offset": state.start_offset,
        "delivery_complete_count": state.complete_count,
    },
)
OPERATIONS = (INITIALIZE, READ, WRITE, DELETE, SUMMARIZE)
