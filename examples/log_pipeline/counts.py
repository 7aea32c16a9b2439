"""Log events counted per minute and severity."""

from __future__ import annotations

import msgspec

from moldau.streams import App, col, count


class Event(msgspec.Struct):
    timestamp: int  # milliseconds since 1970
    severity: str


app = App("log-counts")
events = app.stream("log-events", value=Event)
# Grouping by the minute shows each count at once. A window would wait until its minute has ended.
per_minute = events.group_by("severity", minute=col("timestamp") // 60_000 * 60_000).aggregate("per-minute", n=count())
per_minute.to("log-counts")
