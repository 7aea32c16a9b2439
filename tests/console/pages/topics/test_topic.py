"""One topic: its partitions, and what is said of one that is not there."""

from __future__ import annotations

from tests.support.console.asgi_client import Web


def test_the_page_lists_partitions_with_leaders_and_offsets(web: Web) -> None:
    web.post("/topics", {"name": "parted", "partitions": "2", "replicas": ""})
    page = web.get("/topics/parted/partitions")
    assert "Partition Leader Replicas First offset End offset Records 0 1 1 0 0 0 1 1 1 0 0 0" in page.text


def test_a_missing_topic_is_not_found(web: Web) -> None:
    page = web.get("/topics/nowhere")
    assert (page.status, "Topic nowhere does not exist" in page.text) == (404, True)
