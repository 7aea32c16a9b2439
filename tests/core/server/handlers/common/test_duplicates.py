"""What is asked for again and again."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.core.protocol.messages import (
    consumer_group_describe,
    describe_groups,
    describe_producers,
    describe_transactions,
    offset_fetch,
)
from moldau.core.server.dispatch.outcomes import CloseConnection
from moldau.core.server.handlers.common.duplicates import DUPLICATES_MAX, limit_duplicates
from tests.support.wire.connection import Closed, Wire

MANY = DUPLICATES_MAX + 2

ASKED: dict[str, tuple[Any, Any, int]] = {
    "groups": (describe_groups.DescribeGroupsRequest(["g"] * MANY), describe_groups.DescribeGroupsResponse, 5),
    "consumer groups": (
        consumer_group_describe.ConsumerGroupDescribeRequest(["g"] * MANY),
        consumer_group_describe.ConsumerGroupDescribeResponse,
        1,
    ),
    "transactions": (
        describe_transactions.DescribeTransactionsRequest(["t"] * MANY),
        describe_transactions.DescribeTransactionsResponse,
        0,
    ),
    "producers": (
        describe_producers.DescribeProducersRequest([describe_producers.TopicRequest("t", [0] * MANY)]),
        describe_producers.DescribeProducersResponse,
        0,
    ),
    "positions": (
        offset_fetch.OffsetFetchRequest(groups=[offset_fetch.OffsetFetchRequestGroup("g", topics=None)] * MANY),
        offset_fetch.OffsetFetchResponse,
        8,
    ),
}


def test_only_repeated_names_count_towards_the_limit() -> None:
    limit_duplicates(range(100_000))
    limit_duplicates(["a"] * (DUPLICATES_MAX + 1))
    with pytest.raises(CloseConnection, match="12 names, 1 distinct"):
        limit_duplicates(["a"] * MANY)


@pytest.mark.parametrize("what", ASKED)
def test_a_small_request_has_no_huge_answer(wire: Wire, oracle: bool, what: str) -> None:
    if oracle:
        pytest.skip("Apache Kafka answers all of them")
    with pytest.raises(Closed):
        wire.call(*ASKED[what])
