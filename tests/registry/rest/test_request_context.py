"""Requests with mistakes, and the numbers that clients know them by."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.registry.registry_api import Api


@pytest.mark.essential
@pytest.mark.parametrize(
    ("method", "path", "body", "code"),
    [
        ("GET", "/subjects/none/versions/1", None, 40401),
        ("GET", "/subjects/none/versions/latest", None, 40401),
        ("GET", "/subjects/none/versions/0", None, 42202),
        ("GET", "/subjects/none/versions/x", None, 42202),
        ("GET", "/subjects/none/versions/99999999999999999999", None, 42202),
        ("GET", "/schemas/ids/1", None, 40403),
        ("GET", "/schemas/ids/x", None, 404),
        ("GET", "/subjects?limit=x", None, 400),
        ("POST", "/subjects/none", {"schema": '"int"'}, 40401),
        ("POST", "/subjects/s/versions", {"schema": "{"}, 42201),
        ("POST", "/subjects/s/versions", {"schema": 7}, 42201),
        ("POST", "/subjects/s/versions", {"schema": '"int"', "references": [{}]}, 42201),
        ("POST", "/subjects/s/versions", {"schema": '"int"', "references": 7}, 42201),
        ("POST", "/subjects/s/versions", {"schema": '"int"', "id": "7"}, 42201),
        ("POST", "/subjects/s/versions", {"schema": '"int"', "metadata": 7}, 42201),
        ("POST", "/subjects/s/versions", [], 400),
        ("POST", "/subjects/%0A/versions", {"schema": '"int"'}, 42208),
        ("PUT", "/mode", {"mode": 7}, 42204),
        ("GET", "/associations/resources/x/y", None, 404),
    ],
)
def test_invalid_requests_get_their_error_codes_and_write_nothing(
    api: Api, method: str, path: str, body: Any, code: int
) -> None:
    assert api.ask(method, path, body)[1] == code
    assert api.topic.records == []
