"""Filters the errors of consumers that assign partitions manually and commit nothing."""

from __future__ import annotations

from typing import Any

from moldau.client.errors import COORDINATOR_NOT_READY
from moldau.core.base.errors import ErrorCode

_ABOUT_GROUPS = COORDINATOR_NOT_READY | {ErrorCode.GROUP_AUTHORIZATION_FAILED}


def affects_groupless_consumer(error: Any) -> bool:
    """Whether a consumer that joins no group must handle this error.

    librdkafka still looks up the coordinator of its group.id, which may be unavailable or not authorized.
    """
    return error.code() not in _ABOUT_GROUPS
