"""The list of topics: what it shows, filtered and sorted, and what makes a new one."""

from __future__ import annotations

import re

from moldau.client.model import PartitionInfo, TopicDescription
from moldau.console.pages.topics.listing import TopicListing
from tests.support.console.asgi_client import Web


def test_topics_are_made_and_listed(web: Web) -> None:
    done = web.post("/topics", {"name": "made-here", "partitions": "3", "replicas": ""})
    assert "Topic made-here was created." in done.text
    page = web.get("/topics?q=MADE")
    assert "made-here 3 1 0 0 B" in page.text
    assert re.search(r"As of (now|\d+ s ago)", page.text)
    assert "made-here" not in web.get("/topics?q=other").text


def test_a_topic_with_an_offline_partition_has_no_record_count() -> None:
    topic = TopicDescription(
        "solo", "id", False, (PartitionInfo(0, 1, (1,), (1,)), PartitionInfo(id=1, leader=-1, replicas=(2,), isr=()))
    )
    listing = TopicListing({"solo": topic}, {("solo", 0): 0}, {("solo", 0): 10}, None, frozenset())
    assert listing.records(topic) is None


def test_the_brokers_refusal_is_shown(web: Web) -> None:
    refused = web.post("/topics", {"name": "<b>no name</b>", "partitions": "", "replicas": ""})
    assert refused.status == 400
    assert "<b>no" not in refused.source
    assert "Topic name is invalid" in refused.text


def test_an_invalid_partition_count_or_an_empty_name_is_rejected(web: Web) -> None:
    refused = web.post("/topics", {"name": "x", "partitions": "many", "replicas": ""})
    assert (refused.status, "partitions: 'many' is not a number" in refused.text) == (400, True)
    assert web.post("/topics", {"name": " "}).status == 400


def test_further_settings_without_a_value_or_against_the_form_are_rejected(web: Web) -> None:
    for more, reason in (("compact", "compact has no value"), ("retention.ms=5", "conflicts")):
        refused = web.post("/topics", {"name": "x", "retention": "7 d", "more": more})
        assert (refused.status, reason in refused.text) == (400, True)


def test_internal_topics_are_shown_on_demand(web: Web) -> None:
    web.post("/topics", {"name": "plain", "partitions": "1", "replicas": "1"})
    assert web.get("/topics?internal=1&sort=-name").status == 200
