"""Several topics at once."""

from __future__ import annotations

import pytest

from tests.support.console.asgi_client import Web


@pytest.mark.slow
def test_selected_topics_are_shown_before_they_are_deleted(web: Web) -> None:
    names = ["many-1", "many-2", "many-3"]
    for name in names:
        web.post("/topics", {"name": name, "partitions": "1", "cleanup": "compact" if name == "many-3" else ""})
        web.post(f"/topics/{name}/produce", {"value": "x", "key": "k"})
    review = web.post("/chosen-topics", {"topic": names, "what": "records"})
    assert "3 records are deleted, for everybody. Nothing is deleted yet." in review.text
    done = web.post("/chosen-topics/delete", {"topic": names, "what": "records"})
    assert "The records of 2 topics were deleted." in done.text
    assert "many-3" in done.text.partition("POLICY_VIOLATION")[0]  # a compacted topic keeps its records
    assert "many-1 1 1 0" in done.text
    assert "3 topics were deleted." in web.post("/chosen-topics/delete", {"topic": names, "what": "topics"}).text
    assert "many-1" not in web.get("/topics").text


def test_an_empty_or_internal_selection_is_rejected(web: Web) -> None:
    assert web.post("/chosen-topics", {}).status == 400
    assert web.post("/chosen-topics/delete", {"topic": "__consumer_offsets"}).status == 400
