"""Fixtures for all tests of stream programs."""

import pytest

from moldau.streams.runtime import session


@pytest.fixture(autouse=True)
def _end_once_sooner(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the idle time with which each run with `once` ends. The program polls its broker meanwhile."""
    monkeypatch.setattr(session, "ONCE_IDLE_S", 0.2)
