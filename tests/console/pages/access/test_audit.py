"""The audit log as the brokers write it."""

from __future__ import annotations

import pytest

from tests.console.pages.conftest import Full
from tests.support.console.asgi_client import Web
from tests.support.waiting import wait_until


@pytest.mark.slow
def test_changes_are_listed_and_can_be_filtered(full: Full) -> None:
    full.web.post("/topics", {"name": "audited", "partitions": "1", "replicas": "1"})
    wait_until(lambda: "CreateTopics" in full.web.get("/audit?q=audited").text)
    page = full.web.get("/audit?q=audited&kind=administration").text
    assert "User:ANONYMOUS 127.0.0.1 CreateTopics" in page
    assert "No event matches." in full.web.get("/audit?q=audited&refused=1").text
    assert "There are no events" not in full.web.get("/audit?before=3").text
    assert full.web.get("/audit?before=x").status == 400


def test_without_a_topic_the_page_says_how_to_get_one(web: Web) -> None:
    assert "moldau.audit.topic" in web.get("/audit").text
