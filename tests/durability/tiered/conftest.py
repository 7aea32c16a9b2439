"""Spares the brokers on threads their syncs."""

import os

import pytest

from moldau.core.base.files import OsFiles


@pytest.fixture(autouse=True)
def _skip_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make syncs in this process return at once. No test here cuts the power, and each tiny object would need two."""
    monkeypatch.setattr(os, "fsync", lambda _descriptor: None)
    for name in ("sync_data", "sync_filesystem"):
        monkeypatch.setattr(OsFiles, name, lambda _files, _handle: None)
