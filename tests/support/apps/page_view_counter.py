"""A program that counts page views in three ways, each of which shows a lost or doubled record.

moldau streams run tests.support.apps.page_view_counter:app
"""

from __future__ import annotations

from datetime import timedelta

import msgspec

from moldau.streams import App, count, sum, tumbling

WINDOW_MS = 1000
GRACE = timedelta(hours=1)  # no pause closes a window, so that no result is revised


class View(msgspec.Struct):
    user: str
    number: int


class User(msgspec.Struct):
    country: str


# Often enough that a kill may hit a snapshot or a purge, and that most starts use one.
app = App("counted-views", settings={"moldau.snapshot.interval.ms": "50", "repartition.purge.interval.ms": "300"})
views = app.stream("views", value=View)
windows = views.group_by("user").window(tumbling(timedelta(milliseconds=WINDOW_MS)), grace=GRACE)
windows.aggregate("windowed", n=count(), total=sum("number")).to("windowed")
views.group_by_key().aggregate("totals", n=count(), total=sum("number")).to("totals")
views.join(app.table("users", value=User), on="user").to("joined")
