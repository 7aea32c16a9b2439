"""A handler that fails because its program shuts down does not park its event."""

from __future__ import annotations

import threading

from moldau.eventstore import MemoryLog, Recorded, Subscription, SyncStore
from tests.support.apps.subscription_shop import EVENTS, Noted, accounts
from tests.support.apps.subscription_trails import collector


def test_an_event_is_delivered_again_if_its_store_was_closed_during_the_handler() -> None:
    log = MemoryLog()
    started = threading.Event()
    subscription = Subscription("notes", retries=0)

    @subscription.on(Noted)
    def noted(_recorded: Recorded) -> None:
        started.set()
        while True:
            store.load(accounts, "a")

    with SyncStore("shop", EVENTS, log=log) as store:
        store.append("x", [Noted("a1")])
        store.start(subscription.run)
        assert started.wait(60)
    seen: list[str] = []
    with SyncStore("shop", EVENTS, log=log) as reopened:
        reopened.run(collector(seen).run, once=True)
    assert seen == ["a1"]
