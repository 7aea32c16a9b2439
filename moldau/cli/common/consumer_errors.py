"""Filters the errors of consumers that assign partitions manually and commit nothing."""

from __future__ import annotations

from typing import Any

from moldau.cli.common.errors import CliError, Exit
from moldau.client.errors import COORDINATOR_NOT_READY
from moldau.core.base.errors import ErrorCode

_ABOUT_GROUPS = COORDINATOR_NOT_READY | {ErrorCode.GROUP_AUTHORIZATION_FAILED}


def affects_groupless_consumer(error: Any) -> bool:
    """Return whether a consumer that joins no group must handle this error.

    Errors about groups can be ignored. They occur because librdkafka looks up the coordinator of group.id even if the
    consumer never joins the group.
    """
    return error.code() not in _ABOUT_GROUPS


def stalled_read(key: tuple[str, int], timeout_s: float) -> CliError:
    """Return the error for a partition whose remaining records do not arrive."""
    return CliError(
        f"timed out: {key[0]}-{key[1]} has more records, but none arrived for {timeout_s:g} s",
        code=Exit.TIMEOUT,
        hint="its leader may be down or waiting for remote storage: see `moldau cluster health`, or raise --timeout",
    )
