"""Parses ISO 8601 durations in days, hours, minutes and seconds, as in Kafka's `by_duration:PT2H`."""

from __future__ import annotations

import re

_DURATION = re.compile(
    r"P(?=.)(?:(\d{1,15})D)?(?:T(?=.)(?:(\d{1,15})H)?(?:(\d{1,15})M)?(?:(\d{1,15}(?:\.\d{1,9})?)S)?)?",
    re.ASCII | re.IGNORECASE,
)
_UNITS_MS = (86_400_000, 3_600_000, 60_000, 1000)


def reset_duration_ms(strategy: str) -> int | None:
    """Return the duration in a `by_duration:...` offset reset strategy, or None for any other or invalid text."""
    kind, _, argument = strategy.partition(":")
    if kind != "by_duration" or not (duration := _DURATION.fullmatch(argument)):
        return None
    return round(sum(float(number) * unit_ms for number, unit_ms in zip(duration.groups("0"), _UNITS_MS, strict=True)))
