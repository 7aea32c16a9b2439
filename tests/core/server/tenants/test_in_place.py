"""The fast paths respond as the general mapping does, for plain names and for those that they pass on to it."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from moldau.client.admin import tenants
from moldau.client.admin.admin_client import Admin
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from moldau.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from moldau.core.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchResponse
from tests.support.tenants import Site, tenant_broker
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire

UNKNOWN = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
CODES = {"orders": 0, "red.orders": 0, "ab": 0, "sales": 0, "blue.orders": UNKNOWN, "!orders": UNKNOWN, "": UNKNOWN}
REQUESTS = [[name] for name in CODES] + [["orders", "red.orders"], ["orders", "sales"]]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with tenant_broker(tmp_path_factory.mktemp("broker"), {"offsets.topic.num.partitions": "1"}) as running:
        for name in ("red.orders", "red.red.orders", "red.ab", "blue.orders"):
            Admin(running.root).create_topic(name, 1, 1, {})
        tenants.share_topic(running.root, "blue", "orders", "red", "sales")
        yield running


def test_list_offsets_responds_with_the_names_that_the_tenant_used(site: Site) -> None:
    with site.wire("red/admin") as wire:
        for names in REQUESTS:
            topics = [ListOffsetsTopic(name, [ListOffsetsPartition(0, -1, -1)]) for name in names]
            answer = wire.call(ListOffsetsRequest(-1, 0, topics), ListOffsetsResponse, 7)
            found = [(each.name, each.partitions[0].error_code) for each in answer.topics]
            assert found == [(name, CODES[name]) for name in names]


def commit(wire: Wire, names: list[str]) -> list[tuple[str, int]]:
    topics = [OffsetCommitRequestTopic(name, partitions=[OffsetCommitRequestPartition(0, 7)]) for name in names]
    answer = wire.call(OffsetCommitRequest("g", -1, topics=topics), OffsetCommitResponse, 8)
    return [(each.name, each.partitions[0].error_code) for each in answer.topics]


def test_offset_commit_responds_with_tenant_names_and_stores_real_ones(site: Site) -> None:
    with site.wire("red/admin") as wire, site.wire("root") as root:
        wire.call(FindCoordinatorRequest("g"), FindCoordinatorResponse, 3)
        wait_until(lambda: commit(wire, ["orders"]) == [("orders", 0)], "the coordinator has loaded")
        for names in REQUESTS:
            assert commit(wire, names) == [(name, CODES[name]) for name in names]
        stored = root.call(OffsetFetchRequest("red.g", None), OffsetFetchResponse, 7)
    assert {each.name for each in stored.topics} == {"red.orders", "red.red.orders", "red.ab", "blue.orders"}
