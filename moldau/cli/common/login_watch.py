"""Ends a running command whose sign-on has ended, or whose access tokens have come to name another tenant.

The command's clients cannot be left to notice that. Their connections work until the last token expires. After that,
they take the rejected logins for an outage, and retry for ever.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

import click

from moldau.cli.common.errors import Exit
from moldau.cli.common.output import message
from moldau.client.errors import LoginEnded, LoginFailed, TenantChanged
from moldau.client.net.token_tenant import TokenSettings
from moldau.core.base.errors import MoldauError

if TYPE_CHECKING:
    from moldau.client.config import Connection

CHECK_INTERVAL_S = 5.0
STOP_TIMEOUT_S = 20.0  # an orderly stop may wait for a broker that no longer accepts the login


def end_with_saved_login(connection: Connection) -> None:
    """Make the current command stop as for SIGTERM, and then fail, if it has used a `moldau login` that has ended."""
    if not isinstance(settings := connection.settings, TokenSettings):
        return
    from moldau.client.oidc.saved_login import confirm_if_used, uses_saved_login  # slow to import

    if uses_saved_login(settings):
        click.get_current_context().with_resource(_watching(lambda: confirm_if_used(settings), LoginEnded))


def end_on_tenant_change(connection: Connection) -> None:
    """Make the current command stop as for SIGTERM, and then fail, if its token is for another tenant."""
    if not isinstance(settings := connection.settings, TokenSettings):
        return
    from moldau.client.net.credentials import checked_token  # slow to import

    def check() -> None:
        if settings.tenant.name:  # otherwise there is nothing to check, so request no token
            checked_token(settings)

    click.get_current_context().with_resource(_watching(check, TenantChanged))


@contextmanager
def _watching(check: Callable[[], None], fatal: type[LoginFailed]) -> Iterator[None]:
    """Repeat `check` in a thread while the block runs. If it raises `fatal`, stop the block and raise that error."""
    is_done = threading.Event()
    failures: list[LoginFailed] = []

    def watch() -> None:
        while not failures and not is_done.wait(CHECK_INTERVAL_S):
            with suppress(MoldauError, OSError):  # the command's own clients report other failures
                try:
                    check()
                except fatal as error:
                    failures.append(error)
        if not is_done.is_set():
            with suppress(OSError):  # the command must also end if nobody reads its messages
                message(f"warning: stopping, because {failures[0]}")
            os.kill(os.getpid(), signal.SIGTERM)
            if not is_done.wait(STOP_TIMEOUT_S):
                os._exit(Exit.DENIED)

    threading.Thread(target=watch, name="login watch", daemon=True).start()
    try:
        yield
    finally:
        is_done.set()
        if failures:
            raise failures[0]
