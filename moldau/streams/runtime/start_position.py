"""`auto.offset.reset` says where each partition of a new program's streams starts.

| Value | Start |
|---|---|
| `earliest` | the first record |
| `latest` | the end |
| `by_duration:PT2H` | the first record that is at most this old, in ISO 8601 days, hours, minutes and seconds |
| `by_time:2026-01-31T08:00:00Z` | the first record at or after this time |

A time is ISO 8601, local if it has no zone, or epoch milliseconds. It must not be in the future. It is compared with
record timestamps, and not with `timestamp=`. A window that began before the start has only the later records.
librdkafka's synonyms are accepted, and its `error` means `earliest`.
"""

from __future__ import annotations

from moldau.client.consumer.start_offset import milliseconds
from moldau.client.model import EARLIEST, LATEST
from moldau.core.base.durations import reset_duration_ms

SETTING = "auto.offset.reset"

# With librdkafka's values, because a file of client settings may be shared with consumers.
_NAMED = {
    **dict.fromkeys(("earliest", "smallest", "beginning", "error"), EARLIEST),
    **dict.fromkeys(("latest", "largest", "end"), LATEST),
}


def start_timestamp(text: str, now_ms: int) -> int:
    """Return the timestamp to look up with ListOffsets: a time, EARLIEST or LATEST. Raises ValueError."""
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
    """Return why a value is not valid, or None."""
    try:
        start_timestamp(text, 0)
    except ValueError as error:
        return str(error)
    return None
