"""Decides whether the PostgreSQL port can log clients in."""

from __future__ import annotations

from moldau.client.errors import Unreachable
from moldau.core.base.errors import ConfigError
from moldau.sql.postgres.backend import Backend

UNREACHED = "it has not reached the cluster yet"
NO_LOGINS = "its settings allow no login: the cluster must have SASL logins, and the port needs --certificate for them"


def why_not_ready(backend: Backend, *, has_certificate: bool) -> str:
    """Return why the port would reject every client, or "" if it is ready.

    The port keeps no state of its own. It only needs to know from the cluster how users log in.
    """
    try:
        return NO_LOGINS if backend.needs_password() and not has_certificate else ""
    except Unreachable:
        return UNREACHED
    except ConfigError:
        return NO_LOGINS
