"""Ends the sessions whose access token has expired or whose password has changed, even if they start no query.

Such a session could otherwise still fetch the rows of its cursors, and its running query could go on.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from threading import Event

from moldau.client.errors import Unreachable
from moldau.client.grouping import grouped
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.net.sasl_mechanisms import is_wrong_password
from moldau.client.net.user_logins import PASSWORD_CHANGED, has_password
from moldau.core.base.errors import MoldauError
from moldau.core.net.access_token import expiry_of
from moldau.sql.postgres.backend import TOKEN_EXPIRED, Backend
from moldau.sql.postgres.protocol.job_runner import JobRunner

log = logging.getLogger("moldau.sql")

TOKENS_EVERY_S = 0.5
PASSWORDS_EVERY_S = 5.0


class LoginWatch:
    """Watches the logins of the sessions that `runners` returns.

    It keeps one broker connection for each password in use, and logs in again only when that connection is closed. So
    the broker's settings decide whether a changed password ends sessions, and idle sessions cause no logins.
    """

    def __init__(self, runners: Callable[[], list[JobRunner]], backend: Backend) -> None:
        self._runners = runners
        self._backend = backend
        self._pools: dict[frozenset[tuple[str, str]], BrokerPool] = {}  # by the client settings of a login

    def watch_tokens(self, stopped: Event) -> None:
        """End each session when its token expires, until `stopped` is set. This never waits for a broker."""
        while not stopped.wait(TOKENS_EVERY_S):
            for runner in self._runners():
                if (token := runner.client.login.token) and expiry_of(token) <= time.time():
                    self._end(runner, TOKEN_EXPIRED)

    def watch_passwords(self, stopped: Event) -> None:
        """End the sessions whose password the broker rejects, until `stopped` is set."""
        while not stopped.wait(PASSWORDS_EVERY_S):
            self._check_passwords()
        for pool in self._pools.values():
            pool.close()

    def _check_passwords(self) -> None:
        sessions = grouped(
            (frozenset(runner.client.login.connection.settings.items()), runner)
            for runner in self._runners()
            if has_password(runner.client.login.connection)
        )
        for unused in self._pools.keys() - sessions.keys():
            self._pools.pop(unused).close()
        for settings, runners in sessions.items():
            if _is_rejected(self._pools.setdefault(settings, BrokerPool(runners[0].client.login.connection))):
                for runner in runners:
                    self._end(runner, PASSWORD_CHANGED)

    def _end(self, runner: JobRunner, reason: str) -> None:
        runner.terminate(f"terminating connection because {reason}")
        self._backend.log_out(runner.client.login)


def _is_rejected(pool: BrokerPool) -> bool:
    """Return whether the pool has lost its connection, and the broker rejects the password for a new one."""
    try:
        with suppress(Unreachable):
            pool.any.versions()
            return False
        pool.close()
        pool.any.versions()
    except (MoldauError, OSError) as error:
        log.debug("cannot confirm the login of a SQL session: %s", error)
        return is_wrong_password(error)
    return False
