"""Serialization can fail in three ways.

**The registry is unavailable.** It is down or slow, it responds with 5xx, 429, 401 or 403, or a proxy sends its own
page. The connector or program retries without limit, and skips no record.

**A record is bad.** It has no schema id, an unknown id, another schema type, damaged data or trailing bytes. A value
that does not fit the writer's schema is bad too. The error handling of the connector or program applies.

**The configuration is wrong.** The writer's schema is incompatible, invalid or not registered, a registered schema
cannot be parsed, or the extra `schema` is missing. The connector or program stops.

Implementation:
Callers treat each error differently, so none is a subclass of another.
"""

from __future__ import annotations

from moldau.core.base.errors import ConfigError, MoldauError


class InvalidData(MoldauError, ValueError):
    """One record cannot be read, or one value cannot be written. Other records may be fine."""


class RegistryUnavailable(MoldauError):
    """The schema registry has not given a usable response yet. The record is not at fault: repeat the call.

    Before `retry_after_s` have passed, the call raises again without a request.
    """

    def __init__(self, message: str, retry_after_s: float = 0.0) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


class SchemaRejected(ConfigError):
    """The schema to write with is invalid, incompatible or not registered. No record can be written with it."""
