"""Who may do what, and why."""

from __future__ import annotations

import pytest

from tests.console.pages.conftest import Full

ASKED = "/acls?principal=carol&kind=topic&name=sales&operation="


@pytest.mark.slow
def test_access_is_checked_and_acls_are_created_and_deleted(full: Full) -> None:
    assert "No : the resource has no entries" in full.web.get(f"{ASKED}read").text
    consumer = {"preset": "consumer", "principal": "carol", "name": "sales", "group": "reports"}
    made = full.web.post("/acls", consumer)
    assert "Created: allow User:carol read on topic sales; " in made.text
    answer = full.web.get(f"{ASKED}read").text
    assert "Yes : an entry allows it. allow User:carol read on topic sales" in answer
    assert "No : the resource has entries, and none allows it" in full.web.get(f"{ASKED}write").text
    deny = {"permission": "deny", "principal": "User:carol", "operation": ["read", "write"], "kind": "topic"}
    full.web.post("/acls", {**deny, "prefixed": "1", "name": "sal", "host": "10.0.0.1"})
    assert "deny User:carol read on topic prefixed sal from 10.0.0.1" in full.web.get(f"{ASKED}read&host=10.0.0.1").text
    entry = "allow User:carol read on topic sales"
    assert f"Deleted: {entry}" in full.web.post("/acls/delete", {"entry": entry}).text
    assert "already deleted" in full.web.post("/acls/delete", {"entry": entry}).text


def test_an_invalid_acl_or_operation_is_rejected(full: Full) -> None:
    assert full.web.post("/acls", {"preset": "producer", "principal": "carol", "name": ""}).status == 400
    assert full.web.post("/acls", {"principal": "", "name": "x"}).status == 400
    assert "there are read" not in full.web.get(f"{ASKED}sing").text
    assert "sing is not a valid operation" in full.web.get(f"{ASKED}sing").text
