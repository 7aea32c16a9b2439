"""A web server for each test."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.apps.web_server import WebServer


@pytest.fixture
def server() -> Iterator[WebServer]:
    with WebServer() as running:
        yield running
