"""A program that finds bursts of clicks with each kind of operator. Each output shows a lost or doubled record.

moldau streams run tests.support.apps.click_bursts:app
"""

from __future__ import annotations

import asyncio
from datetime import timedelta

import msgspec

from moldau.streams import App, Context, col, count, session, sum

BURST = 5  # clicks of one user, a millisecond apart
GAP_MS = 50
WITHIN_MS = 2


class Click(msgspec.Struct):
    user: str
    number: int


class Burst(msgspec.Struct):
    user: str
    numbers: list[int]


def on_click(click: Click, ctx: Context[list[int]]) -> None:
    ctx.state = [*(ctx.state or ()), click.number]
    ctx.set_timer(ctx.time + GAP_MS)


def on_silence(ctx: Context[list[int]]) -> None:
    ctx.emit(Burst(ctx.key, ctx.state or []))
    ctx.state = None


async def fetched(click: Click) -> Click:
    await asyncio.sleep(0.001)
    return click


app = App("click-bursts", settings={"moldau.snapshot.interval.ms": "50", "repartition.purge.interval.ms": "300"})
clicks = app.stream("clicks", value=Click, idle=None)  # so that no pause fires a timer
clicks.group_by("user").process("timed", on_click, on_timer=on_silence, state=list[int], value=Burst).to("timed")
visits = clicks.group_by("user").window(session(timedelta(milliseconds=GAP_MS)))
visits.aggregate("visits", n=count(), total=sum("number")).to("visits")
firsts = clicks.filter(col("number") % BURST == 0)
clicks.join(firsts, on="user", within=timedelta(milliseconds=WITHIN_MS), prefix="first_", name="paired").to("paired")
firsts.merge(firsts).deduplicate("number", within=timedelta(seconds=1)).map(fetched).to("fetched")
