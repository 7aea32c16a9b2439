"""One group: its lag, and every way to change it."""

from __future__ import annotations

import re
import uuid
from collections.abc import Iterator

import pytest

from moldau.client.admin.offsets import partition_offsets
from moldau.client.config import Connection
from moldau.client.groups.group_admin import commit, one_group
from moldau.client.net.broker_pool import BrokerPool
from moldau.console.forms import offset_reset
from tests.console.pages.conftest import Full
from tests.support.console.full_stack import HOSTILE


@pytest.fixture
def group(full: Full) -> Iterator[str]:
    """One of the test's own, at offset 100 of every partition. Left behind, it would crowd the shared overview."""
    name = f"group-{uuid.uuid4().hex[:8]}"
    with BrokerPool(Connection.build(full.around.bootstrap, "")) as brokers:
        commit(brokers, name, {("orders", part): 100 for part in range(3)})
    yield name
    full.web.post("/groups/delete", {"group": name})


def committed(full: Full, group: str) -> dict[int, int]:
    with BrokerPool(Connection.build(full.around.bootstrap, "")) as brokers:
        return {part: offset for (_, part), offset in one_group(brokers, group).committed.items()}


def test_the_page_shows_the_partitions_and_lag_of_a_group(full: Full) -> None:
    page = full.web.get("/groups/show?group=billing")
    assert "orders 0 0" in page.text
    assert "The group has no members." in page.text
    assert full.web.client.get("/c/here/groups/chart?group=billing").json()["values"][0][-1] > 1000
    assert full.web.get("/groups/show?group=nobody").status == 404


def test_an_offset_after_the_log_end_is_marked(full: Full, group: str) -> None:
    with BrokerPool(Connection.build(full.around.bootstrap, "")) as brokers:
        commit(brokers, group, {("orders", 1): 10**9})
    page = full.web.get(f"/groups/show?group={group}").text
    assert "after the log end in 1 of its partitions" in page
    assert page.count("after the end") == 1
    for path in ("/groups", "/topics/orders/consumers"):
        assert f"{group} offset after the log end" in full.web.get(path).text


def test_names_of_groups_stay_text(full: Full) -> None:
    page = full.web.client.get("/c/here/groups/show", params={"group": HOSTILE})
    assert page.status_code == 200
    assert "<img src=x" not in page.text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("asked", "new"),
    [("to=earliest", 0), ("to=offset&value=7", 7), ("to=shift&value=-50", 50), ("to=time&value=2020-01-01T00:00", 0)],
)
def test_a_reset_writes_what_it_showed(full: Full, group: str, asked: str, new: int) -> None:
    page = full.web.get(f"/groups/reset?group={group}&{asked}&topics=orders:0,1")
    assert f"orders 0 100 {new} {new - 100}" in page.text
    assert committed(full, group)[0] == 100  # nothing happens before somebody says so
    plan = re.search(r'<textarea name="plan" hidden>([^<]*)<', page.source)
    assert plan is not None
    done = full.web.post("/groups/reset", {"group": group, "plan": plan[1]})
    assert "were reset in 2 partitions" in done.text
    assert committed(full, group) == {0: new, 1: new, 2: 100}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("asked", "why"),
    [
        ("to=offset&value=many", "an offset is a non-negative number"),
        ("to=ago&value=long", "a duration looks like"),
        ("to=time&value=never", "a time looks like"),
        ("to=earliest&topics=nothing", "Topic nothing does not exist"),
        ("to=earliest&topics=orders:9", "Partition orders-9 does not exist"),
        ("to=each&value=x", "line 1 is not TOPIC,PARTITION,OFFSET"),
        ("to=sideways", "is not a reset strategy"),
    ],
)
def test_an_invalid_reset_is_explained(full: Full, group: str, asked: str, why: str) -> None:
    assert why in full.web.get(f"/groups/reset?group={group}&{asked}").text


def test_a_failed_lookup_by_time_does_not_reset_to_the_end(
    full: Full, group: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def without_times(brokers, leaders, keys, timestamp):
        return partition_offsets(brokers, leaders, keys, timestamp) if timestamp < 0 else {}

    monkeypatch.setattr(offset_reset, "partition_offsets", without_times)
    page = full.web.get(f"/groups/reset?group={group}&to=time&value=2020-01-01T00:00&topics=orders:1")
    assert "does not respond: orders-1" in page.text


def test_positions_and_groups_are_deleted(full: Full, group: str) -> None:
    assert "3 committed offsets" in full.web.post("/groups/forget", {"group": group, "topic": "orders"}).text
    with BrokerPool(Connection.build(full.around.bootstrap, "")) as brokers:
        commit(brokers, group, {("orders", 0): 1})
    assert "was deleted" in full.web.post("/groups/delete", {"group": group}).text
    assert full.web.get(f"/groups/show?group={group}").status == 404
    assert full.web.post("/groups/delete", {"group": group}).status == 404


def test_a_form_of_another_session_is_refused(full: Full, group: str) -> None:
    assert full.web.post("/groups/delete", {"group": group}, csrf="wrong").status == 403
    assert committed(full, group)[0] == 100
