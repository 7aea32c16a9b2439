"""The errors that the S3 sink raises for failed requests.

Timeouts, lost connections, conflicting writes, 5xx and 429 raise StoreUnavailable, which is retried without a limit.
Other failures raise StoreRejected, which fails the task.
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
    """A conditional write failed, because another writer changed the object."""
