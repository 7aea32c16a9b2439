"""Defines the three ways in which serialization can fail.

After RegistryUnavailable, a caller retries. After InvalidData, it applies its policy for bad records. After
SchemaRejected, it stops. Because each error is handled differently, none is a subclass of another.
"""

from __future__ import annotations

from moldau.core.base.errors import ConfigError, MoldauError


class InvalidData(MoldauError, ValueError):
    """One record cannot be read, or one value cannot be written. Other records may be fine."""


class RegistryUnavailable(MoldauError):
    """The schema registry has not given a usable response yet. The record is not at fault: repeat the call.

    If the call is repeated within `retry_after_s` seconds, it fails again without contacting the registry.
    """

    def __init__(self, message: str, retry_after_s: float = 0.0) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


class SchemaRejected(ConfigError):
    """The schema to write with is invalid, incompatible or not registered. No record can be written with it."""
