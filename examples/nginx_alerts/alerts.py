"""An alert for each minute in which more than 5% of at least 20 requests had a server error."""

from __future__ import annotations

from datetime import timedelta

import msgspec

from moldau.streams import App, col, count, tumbling


class Request(msgspec.Struct):
    timestamp: int  # milliseconds since 1970
    status: int


app = App("error-rate")
per_minute = (
    app.stream("requests", value=Request, timestamp="timestamp")
    .group_all()
    .window(tumbling(timedelta(minutes=1)), grace=timedelta(seconds=10))
    .aggregate("per-minute", requests=count(), errors=count(where=col("status") >= 500))
)
rates = per_minute.select("window_start", "requests", "errors", rate=col("errors") / col("requests"))
rates.filter((col("requests") >= 20) & (col("rate") > 0.05)).to("alerts")
