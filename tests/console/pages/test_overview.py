"""The overview: what is wrong, and who is behind."""

from __future__ import annotations

from tests.console.pages.conftest import Full


def test_problems_come_first_with_their_next_step(full: Full) -> None:
    page = full.web.get("/overview")
    assert "1 thing to look at" in page.text
    assert "Connector broken: 1 of 1 tasks failed Read the error, then restart the connector." in page.text
    assert "groups with unread records and no members: " in page.text
    assert "billing no members 1 8" in page.text
    assert "<img src=x" not in page.source


def test_the_chart_has_a_value_for_each_sample_time(full: Full) -> None:
    full.web.get("/overview")
    chart = full.web.client.get("/c/here/overview/chart").json()
    assert len(chart["times"]) == len(chart["values"][0]) >= 1
