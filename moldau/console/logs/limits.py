"""The limits of the Logs tab, which the flags of `moldau console` set."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class LogLimits:
    """The limits of one log search."""

    records_max: int = 200_000  # how many records it reads
    timeout_s: float = 60.0  # how long it reads them
    lines_max: int = 1000  # how many lines a page may list
    followed_per_s: int = 10_000  # how many new records it reads per second while it follows the topic
