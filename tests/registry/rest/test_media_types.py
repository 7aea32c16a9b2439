"""What clients accept, and what they send."""

from __future__ import annotations

import pytest

from moldau.registry.rest.media_types import V1
from tests.support.registry.registry_api import Api

LATER = "application/vnd.schemaregistry+json"
JSON = "application/json"


@pytest.mark.parametrize(
    ("accept", "answered"),
    [
        ("", V1),
        ("*/*", V1),
        ("*", V1),
        ("application/*", V1),
        (JSON, JSON),
        (LATER, LATER),
        (f"{JSON}, {LATER}, {V1}", V1),
        (f"{V1}; q=0.1, {LATER}; q=0.9", LATER),
        (f"{V1};q=0, */*", LATER),
        ("text/html, image/jpeg, *; q=.2, */*; q=.2", V1),
        (f"{JSON}; q=much", JSON),
    ],
)
def test_answers_have_the_type_that_a_client_likes_most(api: Api, accept: str, answered: str) -> None:
    assert api.ask("GET", "/subjects", Accept=accept) == (200, [])
    assert api.answer.headers["Content-Type"] == answered
    assert api.ask("GET", "/subjects/s/versions", Accept=accept) == (404, 40401)
    assert api.answer.headers["Content-Type"] == answered


def test_media_types_other_than_json_are_rejected(api: Api) -> None:
    for accept in ("text/*", "application/octet-stream", "application/vnd.schemaregistry.v2+json", f"{JSON};q=0"):
        assert api.ask("GET", "/subjects", Accept=accept) == (406, 406)
    level = {"compatibility": "NONE"}
    for sent in ("text/html", "text/plain;charset=UTF-8", "application/xml"):
        assert api.ask("PUT", "/config", level, Content_Type=sent) == (415, 415)
    for sent in (f"{V1}; charset=utf-8", "Application/JSON", "application/octet-stream", LATER):
        assert api.ask("PUT", "/config", level, Content_Type=sent) == (200, level)
    assert api.ask("GET", "/subjects", Content_Type="text/html") == (200, [])
