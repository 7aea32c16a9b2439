"""Translates transaction error codes for older clients."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode


def error_for_client(error: ErrorCode, *, knows_fenced: bool) -> ErrorCode:
    """Replace PRODUCER_FENCED for clients that do not know it."""
    if error is ErrorCode.PRODUCER_FENCED and not knows_fenced:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    return error
