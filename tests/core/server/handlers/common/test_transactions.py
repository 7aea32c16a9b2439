"""Refusals as clients of each age know them."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.server.handlers.common.transactions import error_for_client


def test_older_clients_get_invalid_producer_epoch_instead_of_fenced() -> None:
    assert error_for_client(ErrorCode.PRODUCER_FENCED, knows_fenced=True) is ErrorCode.PRODUCER_FENCED
    assert error_for_client(ErrorCode.PRODUCER_FENCED, knows_fenced=False) is ErrorCode.INVALID_PRODUCER_EPOCH
    assert error_for_client(ErrorCode.INVALID_TXN_STATE, knows_fenced=False) is ErrorCode.INVALID_TXN_STATE
