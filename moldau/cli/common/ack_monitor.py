"""Detects that a producer's records are no longer acknowledged, and finds the cause."""

from __future__ import annotations

import time
from collections.abc import Callable

from confluent_kafka import KafkaError, KafkaException, ThrottleEvent

from moldau.cli.common.output import message
from moldau.client.diagnostics.connectivity import FailureWatch

# Diagnose the cluster after this long without an acknowledgement: librdkafka reports no error for a full disk.
_LOOK_S = 3.0
_THROTTLED = (
    "note: a rate limit slows the records down: a tenant's max.produce.bytes.per.second or max.request.percentage, "
    "or a client quota"
)


class AckMonitor:
    """Watches a producer's acknowledgements. If they stop, it raises an error with the cause, such as a full disk."""

    def __init__(self, trouble: FailureWatch, timeout_s: float, now_s: Callable[[], float] = time.monotonic) -> None:
        self._trouble = trouble
        self._timeout_s = timeout_s
        self._now_s = now_s
        self._count = 0
        self._last_s = self._diagnosed_s = now_s()
        self._throttled_until_s = self._last_s
        self._has_noted_throttle = False

    def throttled(self, event: ThrottleEvent) -> None:
        """Record a broker's throttle time, so that it does not count as a stall. Use this as `throttle_cb`."""
        self._throttled_until_s = max(self._throttled_until_s, self._now_s() + event.throttle_time)
        if event.throttle_time >= 1 and not self._has_noted_throttle:
            self._has_noted_throttle = True
            message(_THROTTLED)

    def check(self, sent: int, missing: int, *, waiting: bool) -> None:
        """Raise an error if the producer has stalled. Call this a few times a second.

        `missing` is the number of sent records that are not acknowledged. `waiting` means that the caller is blocked.
        In that case, raise KafkaException after `timeout_s` without an acknowledgement.
        """
        self._trouble.check()
        now_s = self._now_s()
        if not missing or sent - missing > self._count:
            self._count = sent - missing
            self._last_s = self._diagnosed_s = now_s
        elif waiting and now_s - max(self._last_s, self._throttled_until_s) > self._timeout_s:
            raise KafkaException(KafkaError(KafkaError._MSG_TIMED_OUT))
        elif now_s - max(self._diagnosed_s, self._throttled_until_s) > _LOOK_S:
            self._trouble.check_now()
            self._diagnosed_s = self._now_s()
