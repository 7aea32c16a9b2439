"""The broker for the tests of stream programs and SQL queries."""

from __future__ import annotations

from pathlib import Path

from tests.support.brokers.in_process import InProcessBroker, UnsyncedFiles
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS


def small_broker(directory: Path, settings: dict[str, str] | None = None) -> InProcessBroker:
    """Return a broker in this process that has one partition in each internal topic, and does not sync its logs."""
    settings = {**SMALL_INTERNAL_TOPICS, "moldau.durability": "page-cache", **(settings or {})}
    return InProcessBroker(directory, settings, files=UnsyncedFiles())
