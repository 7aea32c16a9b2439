"""Filters the errors of consumers that assign partitions manually and commit nothing."""

from __future__ import annotations

from typing import Any

# COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR, GROUP_AUTHORIZATION_FAILED
_ABOUT_GROUPS = frozenset({14, 15, 16, 30})


def affects_groupless_consumer(error: Any) -> bool:
    """Whether a consumer that joins no group must handle this error.

    librdkafka still looks up the coordinator of its group.id, which may be unavailable or not authorized.
    """
    return error.code() not in _ABOUT_GROUPS
