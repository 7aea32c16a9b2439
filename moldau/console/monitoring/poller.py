"""Polls clusters in the background for every active login, so that trends and health exist when a page is opened.

Access tokens are refreshed and passwords are confirmed in threads of their own, so that slow polls do not delay them.
"""

from __future__ import annotations

import logging
from itertools import count
from threading import Event

from moldau.client.net.user_logins import has_password
from moldau.console.monitoring.cluster_monitor import latest_snapshot, monitor_of
from moldau.console.monitoring.pipeline import login_pipeline
from moldau.console.site import Site
from moldau.core.base.memory import release_unused_memory

EVERY_S = 10.0
POLLS_PER_CLEANUP = 3
RENEW_EVERY_S = 1.0
CONFIRM_EVERY_S = 10.0
log = logging.getLogger("moldau.console")


def poll_until(stopped: Event, site: Site) -> None:
    """Poll the cluster of each active login, and close expired sessions, until `stopped` is set."""
    polls = count(1)
    while not stopped.wait(EVERY_S):
        site.sessions.expire_idle()
        _poll_logins(stopped, site)
        # Ended logins and rendered templates are reference cycles that hold passwords and snapshots of the cluster.
        # Python starts a full collection only after many allocations, which takes a quiet console a long time.
        if next(polls) % POLLS_PER_CLEANUP == 0:
            release_unused_memory()


def renew_until(stopped: Event, site: Site) -> None:
    """Refresh access tokens until `stopped` is set. A live tail needs this, because it sends no further requests."""
    while not stopped.wait(RENEW_EVERY_S):
        _renew_logins(site)


def confirm_until(stopped: Event, site: Site) -> None:
    """End the logins whose password has changed, also if they send no request, until `stopped` is set."""
    while not stopped.wait(CONFIRM_EVERY_S):
        _confirm_logins(site)


def _confirm_logins(site: Site) -> None:
    for login in site.sessions.logins():
        try:
            if has_password(login.connection) and not login.ended.is_set():
                site.sessions.confirm(login)
        except Exception as error:  # noqa: BLE001 - an unreachable cluster must not stop the thread
            log.debug("cannot confirm a login to %s: %s", login.target.name, error)


def _renew_logins(site: Site) -> None:
    for login in site.sessions.logins():
        try:
            if not login.ended.is_set():
                site.sessions.renew(login)
        except Exception as error:  # noqa: BLE001 - an unreachable cluster must not stop the thread
            log.debug("cannot renew a login to %s: %s", login.target.name, error)


def _poll_logins(stopped: Event, site: Site) -> None:
    """Poll each login that is due. Returning releases the last login, whose password must not outlive its logout."""
    for login in site.sessions.logins():
        try:
            if not stopped.is_set() and not login.ended.is_set() and monitor_of(login).is_due():
                latest_snapshot(login)
                login_pipeline(site, login)
        except Exception as error:  # noqa: BLE001 - an unreachable cluster must not stop the thread
            log.debug("cannot poll %s: %s", login.target.name, error)
