"""Fixtures for all tests of stream programs."""

import pytest

from moldau.streams.runtime import session


@pytest.fixture(autouse=True)
def _end_once_sooner(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the idle time after which a run with `once` ends if offsets cannot prove that it is done."""
    monkeypatch.setattr(session, "ONCE_IDLE_S", 0.2)
