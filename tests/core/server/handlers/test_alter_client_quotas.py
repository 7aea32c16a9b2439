"""AlterClientQuotas over the wire, and what a quota does to who has it."""

from __future__ import annotations

import time

from moldau.core.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlterEntityData,
    AlterEntryData,
    OpData,
)
from moldau.core.protocol.messages.list_groups import ListGroupsRequest, ListGroupsResponse
from tests.support.wire.connection import Wire

USER = [AlterEntityData("user", "ANONYMOUS")]


def alter(wire: Wire, *entries: AlterEntryData, version: int = 1, validate_only: bool = False) -> list[tuple[int, str]]:
    request = AlterClientQuotasRequest(list(entries), validate_only)
    answer = wire.call(request, AlterClientQuotasResponse, version)
    return [(entry.error_code, entry.error_message or "") for entry in answer.entries]


def test_each_entity_is_answered_for_itself(wire: Wire) -> None:
    good = AlterEntryData([AlterEntityData("user", "d")], [OpData("producer_byte_rate", 5.0)])
    bad = AlterEntryData([AlterEntityData("bad", "d")], [OpData("producer_byte_rate", 5.0)])
    assert alter(wire, good, bad, version=0) == [(0, ""), (42, "Unhandled client quota entity type: bad")]
    twice = (42, "Ignoring duplicate entity ClientQuotaEntity(entries={user=d})")
    assert alter(wire, good, good, validate_only=True) == [twice]


def test_a_client_over_its_quota_is_answered_and_then_muted(wire: Wire) -> None:
    assert alter(wire, AlterEntryData(USER, [OpData("request_percentage", 0.0001)])) == [(0, "")]
    for _ in range(1000):  # the first one may still be free, and Kafka takes a moment to know the quota
        began = time.monotonic()
        wait_ms = wire.call(ListGroupsRequest(), ListGroupsResponse, 4).throttle_time_ms
        if wait_ms:
            break
    assert wait_ms > 0
    assert alter(wire, AlterEntryData(USER, [OpData("request_percentage", 0.0, True)])) == [(0, "")]
    assert time.monotonic() - began >= wait_ms / 1000 * 0.9
    assert wire.call(ListGroupsRequest(), ListGroupsResponse, 4).throttle_time_ms == 0
