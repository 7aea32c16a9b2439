"""Partitions that move. Moves between real brokers are in the browser's tests."""

from __future__ import annotations

import pytest

from moldau.client.reassignment import planning
from moldau.client.reassignment.reassignments import PartitionReassignment
from tests.console.pages.conftest import Full


def test_a_single_broker_gets_no_reassignment_plan(full: Full) -> None:
    assert "No reassignment is in progress." in full.web.get("/brokers/moves").text
    assert "the partitions are balanced" in full.web.get("/brokers/moves?plan=1").text
    assert "only these can host it" in full.web.get("/brokers/moves?plan=1&topic=orders&factor=2").text
    assert "is not a valid replication factor" in full.web.get("/brokers/moves?plan=1&factor=0").text
    assert "Topic x does not exist" in full.web.get("/brokers/moves?plan=1&topic=x").text


def test_a_plan_starts_from_the_targets_of_running_reassignments(full: Full, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(
            planning, "list_reassignments", lambda _: [PartitionReassignment("orders", 0, (7, 8, 1), (7, 8), (1,))]
        )
        page = full.web.get("/brokers/moves?plan=1&topic=orders").text
    assert "orders-0 needs 2 brokers" in page


def test_an_unreadable_plan_is_explained(full: Full) -> None:
    assert "The plan cannot be read" in full.web.post("/brokers/moves", {"plan": "{"}).text
    assert "0 reassignments cancelled" in full.web.post("/brokers/moves/cancel", {}).text
