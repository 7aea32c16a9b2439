"""confluent-kafka's consumer, with a `close` that does not hang the process.

This works around two problems in librdkafka. If `close` is called while a rebalance event is waiting to be polled,
librdkafka may shut down its group handling before the rebalance is applied. `close` then never returns. confluent-kafka
holds the GIL during the call, so all threads stop.

If `close` finds an incremental unassignment in progress, librdkafka sends no LeaveGroup. The member then stays in the
group until its session times out.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from confluent_kafka import Consumer, KafkaException, TopicPartition

from moldau.client.errors import TenantChanged

RebalanceCallback = Callable[[Consumer, list[TopicPartition]], None]

_LEAVE_S = 2.0
_LEAVE_POLL_S = 0.005


def rebalances_incrementally(settings: Mapping[str, Any]) -> bool:
    """Return whether a consumer's rebalances revoke only the partitions that move."""
    strategy = settings.get("partition.assignment.strategy", "")
    return "cooperative" in strategy or settings.get("group.protocol") == "consumer"


class GroupConsumer(Consumer):
    """A consumer that finishes pending rebalances before it closes.

    The rebalance callbacks are not called for partitions that are assigned during `close`.
    """

    def __init__(self, settings: dict[str, Any]) -> None:
        """Create a Kafka consumer that finishes pending rebalances before it closes."""
        super().__init__(settings)
        self._is_static = bool(settings.get("group.instance.id"))
        self._is_incremental = rebalances_incrementally(settings)
        self._is_classic = settings.get("group.protocol") != "consumer"
        self._is_subscribed = self._is_closing = False
        self._unannounced: list[TopicPartition] = []

    def __exit__(self, *_: object) -> None:
        self.close()

    def subscribe(
        self,
        topics: list[str],
        on_assign: RebalanceCallback | None = None,
        on_revoke: RebalanceCallback | None = None,
        on_lost: RebalanceCallback | None = None,
    ) -> None:
        hooks = {"on_revoke": on_revoke, "on_lost": on_lost}
        revoking = {name: partial(GroupConsumer._revoked, callback=call) for name, call in hooks.items() if call}
        super().subscribe(topics, on_assign=partial(GroupConsumer._assigned, callback=on_assign), **revoking)
        self._is_subscribed = True

    def close(self) -> None:
        """Poll pending rebalances, then close."""
        is_member = self._is_subscribed
        self._is_subscribed = False
        self._is_closing = True
        with suppress(TenantChanged):  # like an outage, a rejected login must not interrupt the caller's cleanup
            try:
                if is_member and self._stop_reading():
                    while self.poll(0) is not None:  # discard queued errors, to reach the rebalance event
                        pass
                    if self._is_classic and self._is_incremental and not self._is_static:
                        self._await_leave()
            finally:
                super().close()

    def _await_leave(self) -> None:
        """Poll until librdkafka has sent LeaveGroup, or a short timeout passes.

        librdkafka clears the member id at that point, even if the coordinator is unreachable.
        """
        deadline_s = time.monotonic() + _LEAVE_S
        while self.memberid() and time.monotonic() < deadline_s:
            self.poll(_LEAVE_POLL_S)

    def _stop_reading(self) -> bool:
        """Pause all partitions and unsubscribe. Return whether this succeeded.

        If this fails, the caller must not poll. A poll could return a record that nobody processes, and its offset
        would still be committed.
        """
        with suppress(KafkaException):
            self.pause(self.assignment())
            if not self._is_static:  # a static member must not leave its group
                self.unsubscribe()  # otherwise the consumer would rejoin, which delays leaving
            return True
        return False

    def _assigned(self, partitions: list[TopicPartition], callback: RebalanceCallback | None) -> None:
        """Pass newly assigned partitions to `callback`. While closing, accept and pause them instead."""
        if self._is_closing:
            self._unannounced += partitions
            (self.incremental_assign if self._is_incremental else self.assign)(partitions)
            self.pause(partitions)
        elif callback is not None:
            callback(self, partitions)

    def _revoked(self, partitions: list[TopicPartition], callback: RebalanceCallback) -> None:
        """Pass revoked partitions to `callback`, except those that were assigned during `close`."""
        announced = [partition for partition in partitions if partition not in self._unannounced]
        if announced or not self._unannounced:
            callback(self, announced)
