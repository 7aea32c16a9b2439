"""Parses `auto.offset.reset`, which says where the streams of a new program start."""

from __future__ import annotations

from moldau.client.consumer.start_offset import milliseconds
from moldau.client.model import EARLIEST, LATEST
from moldau.core.base.durations import reset_duration_ms

SETTING = "auto.offset.reset"

# librdkafka's values are accepted too, because a file of client settings may be shared with consumers.
_NAMED = {
    **dict.fromkeys(("earliest", "smallest", "beginning", "error"), EARLIEST),
    **dict.fromkeys(("latest", "largest", "end"), LATEST),
}


def start_timestamp(text: str, now_ms: int) -> int:
    """Convert `auto.offset.reset` to a timestamp for ListOffsets: a time, EARLIEST or LATEST.

    Raise ValueError if the value is invalid.
    """
    if text.lower() in _NAMED:
        return _NAMED[text.lower()]
    kind, _, argument = text.partition(":")
    if kind == "by_time":
        return milliseconds(argument)
    if (duration_ms := reset_duration_ms(text)) is not None:
        return max(0, now_ms - duration_ms)
    raise ValueError(
        "The value must be earliest, latest, by_duration:PnDTnHnMn.nS (such as by_duration:PT2H), "
        "or by_time:TIME (such as by_time:2026-01-31T08:00:00Z)"
    )


def check_start(text: str) -> str | None:
    """Return why a value of `auto.offset.reset` is invalid, or None if it is valid."""
    try:
        start_timestamp(text, 0)
    except ValueError as error:
        return str(error)
    return None
