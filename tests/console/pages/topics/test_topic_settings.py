"""Settings of a topic: seen, changed after a look at the difference; and its end."""

from __future__ import annotations

import pytest

from tests.support.console.asgi_client import Web


@pytest.mark.slow
def test_a_change_shows_its_difference_first(web: Web) -> None:
    web.post("/topics", {"name": "set", "partitions": "1", "replicas": ""})
    fields = {"set.max.message.bytes": "2000", "set.cleanup.policy": ""}
    review = web.post("/topics/set/settings/review", fields)
    assert "max.message.bytes 1048588 (default) 2000" in review.text
    assert 'value="2000"' not in web.get("/topics/set/settings").source
    assert "Changed: max.message.bytes" in web.post("/topics/set/settings", {"set.max.message.bytes": "2000"}).text
    assert 'value="2000"' in web.get("/topics/set/settings").source
    back = web.post("/topics/set/settings/review", {"set.max.message.bytes": ""})
    assert "2000 1048588 (default)" in back.text
    web.post("/topics/set/settings", {"unset": "max.message.bytes"})
    assert 'value="2000"' not in web.get("/topics/set/settings").source


def test_invalid_or_empty_setting_changes_are_rejected(web: Web) -> None:
    web.post("/topics", {"name": "strict", "partitions": "1", "replicas": ""})
    assert web.post("/topics/strict/settings/review", {"set.retention.ms": "soon"}).status == 400
    assert web.post("/topics/strict/settings/review", {"set.retention.ms": ""}).status == 400
    assert web.post("/topics/strict/settings", {}).status == 400


def test_partitions_are_added_and_the_topic_is_deleted_by_name(web: Web) -> None:
    web.post("/topics", {"name": "short", "partitions": "1", "replicas": ""})
    assert "short has 3 partitions now" in web.post("/topics/short/partitions", {"total": "3"}).text
    assert web.post("/topics/short/partitions", {"total": "1"}).status == 400
    assert web.post("/topics/short/delete", {"name": "other"}).status == 400
    assert "Topic short was deleted" in web.post("/topics/short/delete", {"name": "short"}).text
    assert web.get("/topics/short").status == 404


def test_a_change_to_a_missing_topic_names_it(web: Web) -> None:
    for action, fields in {"delete": {"name": "gone"}, "partitions": {"total": "3"}}.items():
        page = web.post(f"/topics/gone/{action}", fields)
        assert page.status == 404
        assert "topic gone does not exist" in page.text
