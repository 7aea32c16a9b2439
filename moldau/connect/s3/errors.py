"""A failed request to the store is either retried or fails the task.

Timeouts, lost connections, 5xx and 429 are retried without a limit. Meanwhile the task stays in its group, reads
nothing, and shows the error in its status. Other errors, such as a missing permission or a proxy's 404, fail the task.

A stop cannot cancel a request to a silent store, and then takes `task.shutdown.graceful.timeout.ms`.
"""

from __future__ import annotations

from moldau.connect.batching import TargetUnavailable
from moldau.core.base.errors import ConfigError


class StoreUnavailable(TargetUnavailable):
    """A request failed and can be retried. It may have taken effect."""


class StoreRejected(ConfigError):
    """The store rejects a request because of the settings or permissions."""


class DigestRequired(StoreRejected):
    """The store requires a checksum with each upload, as a bucket with Object Lock does."""


class Conflict(StoreUnavailable):
    """The condition of a write does not hold."""
