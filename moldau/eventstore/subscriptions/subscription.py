"""Subscriptions: handlers for side effects, called at least once for each event, in order within a stream.

emails = Subscription("emails")

@emails.on(Opened)
async def welcome(recorded):
    await mailer.send(recorded.event.email, idempotency_key=recorded.event_id)

await emails.run(store)
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import TypeVar, Unpack

from moldau.eventstore.blocking.daemon_executor import DaemonExecutor
from moldau.eventstore.events.metadata import event_context
from moldau.eventstore.records import Recorded
from moldau.eventstore.store import Store
from moldau.eventstore.subscriptions.attempts import StillRunning
from moldau.eventstore.subscriptions.options import OptionArguments
from moldau.eventstore.subscriptions.runner import Subscriber
from moldau.eventstore.subscriptions.status import SubscriptionStatus
from moldau.eventstore.subscriptions.threads import call_in_thread

Handler = Callable[[Recorded], object]
H = TypeVar("H", bound=Handler)


class Subscription(Subscriber):
    """Processes that run a subscription with the same `name` share the store's partitions."""

    kind = "subscription"

    def __init__(self, name: str, **options: Unpack[OptionArguments]) -> None:
        super().__init__(name, **options)
        self._handlers: dict[type, Handler] = {}

    def on(self, *events: type) -> Callable[[H], H]:
        """Register the decorated function `(recorded)` for these event types. A plain function runs in a thread."""
        self._check_new_types(events, self._handlers)

        def register(handler: H) -> H:
            if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
                raise TypeError(f"subscription {self.name}: a handler with `yield` would never run")
            self._handlers.update(dict.fromkeys(events, handler))
            return handler

        return register

    def _event_types(self) -> Collection[type]:
        return self._handlers

    async def run(
        self, store: Store, *, once: bool = False, skip_deleted: bool = False, status: SubscriptionStatus | None = None
    ) -> None:
        """Handle events until cancelled, or with `once` up to the current end. Outages are retried.

        An event whose handler keeps failing is parked. Raises EventsDeleted if unhandled events were deleted, and
        StoreError if the topic was recreated; with `skip_deleted` it logs a warning and continues without them.
        """
        self.check_types(store)
        store.parts.require_open()
        threads = DaemonExecutor(f"subscription-{self.name}")  # a handler that hangs must not keep the process alive
        calls = _HandlerCalls(dict(self._handlers), threads)
        try:
            await self._run(
                store.parts,
                lambda _: (calls, None),
                once=once,
                skip_deleted=skip_deleted,
                status=status,
                is_private=store.parts.privacy is not None,
            )
        finally:
            threads.shutdown(wait=False)


class _HandlerCalls:
    """A `Handling`."""

    def __init__(self, handlers: Mapping[type, Handler], threads: DaemonExecutor) -> None:
        self._handlers = handlers
        self._threads = threads

    async def handle(self, recorded: Recorded, subjects: set[str]) -> None:  # noqa: ARG002
        handler = self._handlers[type(recorded.event)]
        with event_context(recorded):
            if inspect.iscoroutinefunction(handler):
                result: object = handler(recorded)
            else:
                try:
                    result = await call_in_thread(self._threads, partial(handler, recorded))
                except asyncio.CancelledError:
                    raise StillRunning from None  # `Attempts` restores a cancellation that was not its timeout
            if inspect.isawaitable(result):
                await result

    async def discard(self, recorded: Recorded) -> None:
        """Nothing is stored about it."""
