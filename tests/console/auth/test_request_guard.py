"""Requests that are refused before a page sees them."""

from __future__ import annotations

import pytest

from moldau.console.auth.request_guard import RequestGuard


async def nothing(*_: object) -> None: ...


GUARD = RequestGuard(nothing, "console.example:8443")


@pytest.mark.parametrize(
    "headers",
    [
        {"host": "localhost:8080"},
        {"host": "[::1]:8080", "origin": "http://[::1]:8080"},
        {"host": "console.example:8443", "origin": "https://Console.example:8443"},
        {"host": "127.0.0.1:8080", "origin": "https://console.example:8443", "sec-fetch-site": "same-origin"},
    ],
)
def test_a_post_from_our_own_pages_is_accepted(headers: dict[str, str]) -> None:
    assert GUARD.rejection_reason("POST", headers) == ""


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"host": "evil.example"},
        {"host": "[::1"},
        {"host": "localhost:8080", "origin": "http://localhost:3000"},
        {"host": "localhost:8080", "origin": "null"},
        {"host": "localhost:8080", "sec-fetch-site": "same-site"},
    ],
)
def test_a_post_from_another_host_or_site_is_rejected(headers: dict[str, str]) -> None:
    assert GUARD.rejection_reason("POST", headers) != ""
