"""The stream program: counts log lines by file, severity and minute."""

import msgspec

from moldau.streams import App, col, count


class Line(msgspec.Struct):
    """The fields that the file source gives every line."""

    timestamp: int  # milliseconds since 1970
    severity: str
    message: str
    file: str


app = App("log-counts")
lines = app.stream("logs", value=Line)
# Grouping by the minute shows each count at once. A window would wait until its minute has ended.
per_minute = (
    lines.filter(col("severity") != "debug")
    .group_by("file", "severity", minute=col("timestamp") // 60_000 * 60_000)
    .aggregate("per-minute", n=count())
)
per_minute.to("log-counts")
