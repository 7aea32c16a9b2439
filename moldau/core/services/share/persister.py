"""Sends operations to a share-partition's coordinator, and retries while the coordinator is unavailable."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import when_complete
from moldau.core.coordinators.runtime import UNAVAILABLE
from moldau.core.coordinators.share.coordinator import ShareCoordinator
from moldau.core.coordinators.share.operations import StateOperation
from moldau.core.coordinators.share.state import SharePartitionKey
from moldau.core.metadata.topics.topic_names import SHARE_STATE
from moldau.core.net.node_client import RequestFailure

if TYPE_CHECKING:
    from moldau.core.metadata.controller.quorum_controller import QuorumController
    from moldau.core.replication.replica_manager import ReplicaManager

PURPOSE = "share-state"  # names the connections to other brokers that this module uses
REQUEST_TIMEOUT_MS = 7000


class _Call(NamedTuple):
    operation: StateOperation
    key: SharePartitionKey
    request: Any
    deadline_ms: int
    result: Pending[Any]


@dataclass(eq=False, repr=False)
class StatePersister:
    """Reads and writes share-partition state at its coordinator, on this broker or another."""

    own: ShareCoordinator
    controller: QuorumController
    replicas: ReplicaManager
    clock: Clock
    timeout_ms: int
    retries: list[_Call] = field(default_factory=list)
    topic_creation: Pending[Any] | None = None

    def run(self, operation: StateOperation, key: SharePartitionKey, request: Any) -> Pending[Any]:
        """Run an operation on one share-partition's state. Abandoning the result stops the retries.

        `request` is the operation's PartitionData, and the result is its PartitionResult.
        """
        call = _Call(operation, key, request, self.clock.monotonic_ms() + self.timeout_ms, Pending())
        self._attempt(call)
        return call.result

    def exists(self, key: SharePartitionKey) -> bool:
        """Return whether this broker's metadata has the partition."""
        return self.own.exists(key)

    def tick(self, _now_ms: int) -> None:
        retries = self.retries
        self.retries = []
        for call in retries:
            if not call.result.done:
                self._attempt(call)

    def _attempt(self, call: _Call) -> None:
        """Send a call to its share coordinator, and create the state topic if it is missing."""
        operation = call.operation
        key = call.key
        peers = self.replicas.peers
        partition = self.own.image.partition(SHARE_STATE, self.own.partition_for(key))
        if partition is None and (self.topic_creation is None or self.topic_creation.done):
            self.topic_creation = self.controller.ensure_topics([SHARE_STATE])
        if partition is None or peers is None or partition.leader == self.replicas.node_id:
            when_complete(self.own.run(operation, key, call.request), partial(self._finish, call))
        else:
            request = operation.request(key.group_id, [operation.topic_data(key.topic_id, [call.request])])
            peers.send(partition.leader, PURPOSE, request, partial(self._responded, call), REQUEST_TIMEOUT_MS)

    def _responded(self, call: _Call, outcome: Any) -> None:
        """Finish a call with the result from a remote share coordinator, or with an error if there is none."""
        if isinstance(outcome, RequestFailure):
            text = f"The share coordinator cannot be reached: {outcome.value}."
            result = call.operation.failed(call.key, Refusal(ErrorCode.COORDINATOR_NOT_AVAILABLE, text))
        elif outcome.results and outcome.results[0].partitions:
            result = outcome.results[0].partitions[0]
        else:
            result = call.operation.failed(call.key, ErrorCode.INVALID_REQUEST)
        self._finish(call, result)

    def _finish(self, call: _Call, result: Any) -> None:
        """Complete a call, or queue a retry if its error is temporary and its deadline has not passed."""
        code = result.error_code
        # Retry "unknown partition" if this broker knows the partition. The coordinator's metadata may lag behind.
        is_early = code and code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION and self.exists(call.key)
        if (is_early or code in UNAVAILABLE) and self.clock.monotonic_ms() < call.deadline_ms:
            self.retries.append(call)
        else:
            call.result.complete(result)


def refusal_of(result: Any) -> Refusal:
    """Return the error code and message of a PartitionResult."""
    return Refusal(ErrorCode(result.error_code), result.error_message)
