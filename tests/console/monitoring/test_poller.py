"""Clusters are polled in the background; one that fails does not keep the others from it."""

from __future__ import annotations

import gc
import weakref
from threading import Event
from types import SimpleNamespace

import pytest

from moldau.client.config import Connection
from moldau.client.net.user_logins import LoginTarget
from moldau.console.auth.sessions import ClusterLogin
from moldau.console.monitoring import poller
from moldau.console.site import ConsoleOptions, Site


def test_every_login_in_use_is_polled_despite_errors_until_the_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    polled: list[str] = []
    stopped = Event()

    def fail(login: ClusterLogin) -> None:
        polled.append(login.target.name)
        if len(polled) == 3:
            stopped.set()
        raise OSError(login.target.name)

    monkeypatch.setattr(poller, "latest_snapshot", fail)
    monkeypatch.setattr(poller, "EVERY_S", 0.0)
    targets = [LoginTarget(name, Connection.build("localhost:1", "")) for name in ("a", "b", "unused")]
    site = Site(targets, ConsoleOptions())
    for target in targets[:2]:
        site.sessions.anonymous_login(target)
    poller.poll_until(stopped, site)
    site.close()
    assert polled == ["a", "b", "a"]


def test_the_poller_does_not_keep_a_password_after_the_logout():
    target = LoginTarget("here", Connection.build("unused.invalid:9092", ""))
    site = Site([target], ConsoleOptions())
    session = site.sessions.begin()
    login = weakref.ref(site.sessions.log_in(session, target, target.connection, "ann"))
    login().store["pipeline"] = SimpleNamespace(login=login())
    gc.collect()  # the login is now old, like one that has been in use for a while

    def waits():
        yield False
        site.sessions.log_out(session, target)
        yield from [False] * poller.POLLS_PER_CLEANUP
        assert login() is None
        yield True

    results = waits()
    # With `is_set`, the poller goes through the logins but sends no request.
    poller.poll_until(SimpleNamespace(wait=lambda _: next(results), is_set=lambda: True), site)
