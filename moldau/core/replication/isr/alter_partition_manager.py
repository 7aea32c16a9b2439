"""Sends leaders' ISR changes to the controller, batched into one AlterPartition request at a time."""

from __future__ import annotations

import logging
from collections.abc import Callable

from moldau.core.base.errors import ErrorCode
from moldau.core.net.node_client import ControllerChannel, RequestFailure
from moldau.core.protocol.messages.alter_partition import (
    AlteredPartition,
    AlteredTopic,
    AlterPartitionRequest,
    AlterPartitionResponse,
    BrokerState,
)
from moldau.core.replication.isr.isr_state import IsrChange, IsrChangeRetry
from moldau.core.replication.partition import Partition

log = logging.getLogger("moldau.replication")

TIMEOUT_MS = 5000

Key = tuple[bytes, int]  # topic id, partition


class AlterPartitionManager:
    def __init__(self, node_id: int, controller: ControllerChannel, broker_epoch: Callable[[], int]) -> None:
        self._node_id = node_id
        self._controller = controller
        self._broker_epoch = broker_epoch
        self._wanted: dict[Key, tuple[Partition, IsrChange]] = {}
        self._waiting = False
        self.shrinks = self.expansions = 0  # counters for metrics

    def propose(self, partition: Partition, change: IsrChange) -> None:
        """Queue an ISR change, replacing any unsent change of the same partition."""
        self._wanted[partition.topic_id, partition.index] = (partition, change)
        self.send()

    def send(self) -> None:
        """Send the queued changes unless a request is in flight. Call it periodically, for retries."""
        if self._waiting or not self._wanted:
            return
        wanted = self._wanted
        self._wanted = {}
        request = AlterPartitionRequest(self._node_id, self._broker_epoch())
        topics: dict[bytes, AlteredTopic] = {}
        for (topic_id, index), (partition, change) in wanted.items():
            in_sync = partition.in_sync
            if partition.closed or in_sync is None or in_sync.pending is not change:
                continue
            if topic_id not in topics:
                topics[topic_id] = AlteredTopic(topic_id)
                request.topics.append(topics[topic_id])
            brokers = [
                BrokerState(id, request.broker_epoch if id == self._node_id else in_sync.broker_epoch(id))
                for id in change.isr
            ]
            altered = AlteredPartition(
                index, change.leader_epoch, new_isr_with_epochs=brokers, partition_epoch=change.partition_epoch
            )
            topics[topic_id].partitions.append(altered)
        if request.topics:
            self._waiting = True
            self._controller.ask(request, lambda outcome: self._on_response(wanted, outcome), TIMEOUT_MS)

    def _on_response(
        self, asked: dict[Key, tuple[Partition, IsrChange]], outcome: AlterPartitionResponse | RequestFailure
    ) -> None:
        """Apply the controller's response to each proposed ISR change, and queue the changes to retry."""
        self._waiting = False
        if isinstance(outcome, RequestFailure) or outcome.error_code:
            why = outcome if isinstance(outcome, RequestFailure) else ErrorCode(outcome.error_code)
            log.warning("the in-sync replicas could not be changed, trying again: %s", why.name)
            self._wanted = {**asked, **self._wanted}  # retried on the next tick
            return
        answers = {
            (topic.topic_id, part.partition_index): part for topic in outcome.topics for part in topic.partitions
        }
        for key, (partition, change) in asked.items():
            in_sync = partition.in_sync
            answer = answers.get(key)
            if in_sync is None or partition.closed:
                continue
            if answer is not None and not answer.error_code:
                self.shrinks += len(answer.isr) < len(in_sync.isr)
                self.expansions += len(answer.isr) > len(in_sync.isr)
                in_sync.on_change_accepted(change, tuple(answer.isr), answer.leader_epoch, answer.partition_epoch)
                partition.advance()
            elif in_sync.on_change_failed(change, -1 if answer is None else answer.error_code) is IsrChangeRetry.AGAIN:
                self._wanted.setdefault(key, (partition, change))
