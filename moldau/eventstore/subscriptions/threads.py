"""Calls synchronous handlers in threads."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable
from concurrent.futures import Executor


async def call_in_thread(threads: Executor, function: Callable[[], object]) -> object:
    """Run a function in a thread, with the caller's context variables. Cancellation cannot stop it once it runs."""

    def call() -> object:
        try:
            return function()
        except BaseException as error:
            # An asyncio future cannot carry StopIteration, and SystemExit would end the event loop.
            if isinstance(error, StopIteration) or not isinstance(error, Exception):
                raise RuntimeError(f"the handler raised {error!r}").with_traceback(error.__traceback__) from None
            raise

    return await asyncio.wrap_future(threads.submit(contextvars.copy_context().run, call))
