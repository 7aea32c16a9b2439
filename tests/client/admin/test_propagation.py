"""Waiting for a broker to show a change."""

from __future__ import annotations

from itertools import count

import pytest

from moldau.client.admin import propagation


def test_reading_ends_with_the_change_or_the_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(propagation, "POLL_S", 0)
    assert propagation.read_until(count().__next__, lambda value: value == 3, 60) == 3
    assert propagation.read_until(count().__next__, lambda value: value == 3, 0) == 0
