"""Ends a long-running command whose access tokens have come to name another tenant.

The broker rejects such tokens for the command's clients. Servers would take that for an outage, and retry for ever.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

import click

from moldau.cli.common.output import message
from moldau.client.errors import TenantChanged
from moldau.client.net.token_tenant import TokenSettings
from moldau.core.base.errors import MoldauError

if TYPE_CHECKING:
    from moldau.client.config import Connection

CHECK_INTERVAL_S = 5.0


def end_on_tenant_change(connection: Connection) -> None:
    """Make the current command stop as for SIGTERM, and then fail, if its token is for another tenant."""
    if isinstance(connection.settings, TokenSettings):
        click.get_current_context().with_resource(_watching(connection.settings))


@contextmanager
def _watching(settings: TokenSettings) -> Iterator[None]:
    """Check each new token in a thread while the block runs. Raise TenantChanged at its end if the check has failed."""
    from moldau.client.net.credentials import checked_token  # slow to import

    is_done = threading.Event()
    changes: list[TenantChanged] = []

    def watch() -> None:
        while not changes and not is_done.wait(CHECK_INTERVAL_S):
            if not settings.tenant.name:
                continue  # there is nothing to check, so request no token
            with suppress(MoldauError, OSError):  # the command's own clients report other failures
                try:
                    checked_token(settings)
                except TenantChanged as error:
                    changes.append(error)
        if not is_done.is_set():
            message(f"warning: stopping, because {changes[0]}")
            os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=watch, name="token tenant", daemon=True).start()
    try:
        yield
    finally:
        is_done.set()
        if changes:
            raise changes[0]
