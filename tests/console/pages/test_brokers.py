"""Brokers, their disks and settings."""

from __future__ import annotations

from tests.console.pages.conftest import Full


def test_the_page_lists_brokers_disks_and_controllers(full: Full) -> None:
    page = full.web.get("/brokers").text
    assert "Broker 1 running 127.0.0.1:" in page
    assert "Disks" in page
    assert "1 leader 0" in page


def test_a_setting_is_changed_and_taken_back(full: Full) -> None:
    given = {"id": "1", "name": "log.retention.ms", "value": "7200000"}
    assert "log.retention.ms was changed on broker 1." in full.web.post("/brokers/settings", given).text
    assert "7200000 changed at runtime" in full.web.get("/brokers/show?id=1&q=log.retention.ms").text
    full.web.post("/brokers/settings", {**given, "back": "1"})
    assert "7200000" not in full.web.get("/brokers/show?id=1&q=log.retention.ms").text


def test_an_unknown_broker_or_a_read_only_setting_is_rejected(full: Full) -> None:
    assert full.web.get("/brokers/show?id=7").status == 404
    assert full.web.get("/brokers/show?id=x").status == 400
    refused = full.web.post("/brokers/settings", {"id": "1", "name": "log.dirs", "value": "/x"})
    assert refused.status == 400
