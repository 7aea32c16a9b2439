"""How a request to the store can fail."""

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
