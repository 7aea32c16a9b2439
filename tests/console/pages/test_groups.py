"""The list of groups."""

from __future__ import annotations

from tests.console.pages.conftest import Full


def test_groups_are_sorted_by_lag_and_their_names_escaped(full: Full) -> None:
    page = full.web.get("/groups")
    assert page.text.index("billing") < page.text.index("onerror")
    assert "<img src=x" not in page.source
    assert "\u202e" not in page.source
    assert "As of" in page.text


def test_groups_are_filtered_by_name_and_state(full: Full) -> None:
    assert "billing" in full.web.get("/groups?q=BILL&state=empty").text
    assert "No group matches." in full.web.get("/groups?q=not-one").text
    assert "No group matches." in full.web.get("/groups?state=stable&q=billing").text
