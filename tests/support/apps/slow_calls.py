"""A program whose work takes far longer than a transaction may: a slow processor, and an async call that hangs.

moldau streams run tests.support.apps.slow_calls:app
"""

from __future__ import annotations

import asyncio
import os
import time
from datetime import timedelta

from moldau.streams import App, Context

HANG = "SLOW_CALLS_HANG"  # an environment variable


def slowly(number: int, ctx: Context[None]) -> None:
    time.sleep(0.01)
    ctx.emit({"number": number})


async def fetched(number: int) -> dict[str, int]:
    await asyncio.sleep(3600 if HANG in os.environ else 0.001)
    return {"number": number}


app = App("slow-calls")
numbers = app.stream("numbers", value=int)
numbers.filter(lambda number: number % 20 == 0).group_by_key().process("slow", slowly, value=dict).to("slow")
numbers.map(fetched, timeout=timedelta(hours=2)).to("fetched")
