"""A WSGI application with two stores. Each path checks one behaviour; `AT_IMPORT` says what happens before the fork."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from typing import Any

from moldau.eventstore import Projection, Recorded, Store, Subscription, SyncStore
from tests.support.apps.account_views import balances
from tests.support.apps.accounts import ACCOUNTS, EVENTS, Deposit, Opened
from tests.support.waiting import async_wait_until, wait_until

TOPIC = os.environ["TOPIC"]
SERVERS = os.environ["SERVERS"]
store = SyncStore(TOPIC, EVENTS, bootstrap_servers=SERVERS)
audit = SyncStore(f"{TOPIC}-audit", EVENTS, bootstrap_servers=SERVERS, keys="sqlite:///keys.db")


def deposit() -> object:
    store.append("a", [Opened("Ann")], id="open")
    assert asyncio._get_running_loop() is None  # Django's ORM rejects calls otherwise
    return store.atomically(lambda tx: tx.handle(ACCOUNTS, "a", Deposit(1))).value


def cooperate() -> object:
    """The call ends only after another thread, or greenlet, has run during it."""
    steps = []

    async def wait(_: Store) -> str:
        steps.append("called")
        await async_wait_until(lambda: "released" in steps)
        return "done"

    def release() -> None:
        wait_until(lambda: steps)
        steps.append("released")

    threading.Thread(target=release).start()
    return store.run(wait)


def subscribe() -> object:
    relay = Subscription("relay")
    relay.on(Opened)(lambda recorded: audit.append("log", [recorded.event], id=recorded.event_id))
    store.start(relay.run, once=True).wait()
    return len(list(audit.read("log")))


def project() -> object:
    view = Projection("balances", [balances])
    streams = []

    @view.on(Opened)
    async def opened(database: Any, recorded: Recorded) -> None:
        await database.execute(balances.insert().values(account=recorded.stream, balance=0))
        streams.append(recorded.stream)

    store.start(view.run, "sqlite:///view.db", once=True).wait()
    return len(streams)


def app(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    checks = {f"/{check.__name__}": check for check in (deposit, cooperate, subscribe, project)}
    body = str(checks[environ["PATH_INFO"]]()).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


if os.environ["AT_IMPORT"] != "unused":
    store.append("a", [Opened("Ann")], id="open")
if os.environ["AT_IMPORT"] == "busy":
    store.start(lambda _: asyncio.Event().wait())
