"""Describes the console's clusters and their SASL mechanisms. No user credentials are stored."""

from __future__ import annotations

import json
from base64 import urlsafe_b64decode
from collections.abc import Mapping
from dataclasses import replace

from moldau.client.config import Connection
from moldau.client.net.sasl_mechanisms import PASSWORD_MECHANISMS, accepted_mechanisms, without_login

TOKEN = "OAUTHBEARER"


class ConsoleCluster:
    """One cluster. `connection` has no credentials, except possibly the console's own client certificate.

    `registry` is the URL of the cluster's own schema registry, if any.
    """

    def __init__(self, name: str, connection: Connection, registry: str = "") -> None:
        protocol = connection.settings.get("security.protocol", "plaintext").lower()
        self.name = name
        self.registry = registry
        self.tls = protocol.endswith("ssl")
        self.connection = without_login(connection)
        self._mechanisms: tuple[str, ...] | None = None

    def mechanisms(self) -> tuple[str, ...]:
        """Return the SASL mechanisms that the cluster's listener accepts, if any. Raise Unreachable if it is down."""
        if self._mechanisms is None:
            self._mechanisms = accepted_mechanisms(self.connection, "moldau-console")
        return self._mechanisms

    def with_password(self, user: str, password: str) -> list[Connection]:
        """Return a connection for each accepted password mechanism.

        The user may have credentials for only one of them.
        """
        accepted = [name for name in PASSWORD_MECHANISMS if name in self.mechanisms()] or [PASSWORD_MECHANISMS[0]]
        return [
            self._as({"sasl.mechanism": name, "sasl.username": user, "sasl.password": password}) for name in accepted
        ]

    def with_token(self, token: str) -> Connection:
        """Return a connection that authenticates with an access token."""
        return self._as({"sasl.mechanism": TOKEN, "sasl.password": token})

    def _as(self, credentials: Mapping[str, str]) -> Connection:
        """Return the cluster's connection with these SASL credentials added."""
        protocol = "sasl_ssl" if self.tls else "sasl_plaintext"
        settings = {**self.connection.settings, **credentials, "security.protocol": protocol}
        return replace(self.connection, settings=settings)


def subject_of(token: str) -> str:
    """Return a JWT's subject for display. The token is not verified here, because the broker does that."""
    try:
        claims = token.split(".")[1]
        subject = json.loads(urlsafe_b64decode(claims + "=" * (-len(claims) % 4)))["sub"]
        return subject if isinstance(subject, str) and subject else TOKEN
    except (ValueError, LookupError, TypeError):
        return TOKEN
