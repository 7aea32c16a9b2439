"""Quotas of clients."""

from __future__ import annotations

from tests.console.pages.conftest import Full


def test_a_quota_is_set_and_deleted(full: Full) -> None:
    given = {"user": "<default>", "client-id": "", "ip": "", "key": "producer_byte_rate"}
    assert "The quota was saved." in full.web.post("/quotas", {**given, "value": "1048576"}).text
    assert "default any any Producer byte rate (bytes/s) 1.0 MiB/s" in full.web.get("/quotas").text
    assert "was deleted" in full.web.post("/quotas/delete", given).text
    assert "There are no quotas" in full.web.get("/quotas").text


def test_an_invalid_quota_is_rejected(full: Full) -> None:
    assert "'-1' is not a number above 0" in full.web.post("/quotas", {"user": "a", "value": "-1"}).text
    assert "Enter a user, a client id or an IP address" in full.web.post("/quotas", {"value": "1"}).text
