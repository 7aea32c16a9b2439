"""The clusters that the console shows, and the SASL mechanisms that each accepts. No user credentials are stored."""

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
        """The SASL mechanisms that the listener accepts; empty without SASL. Raises Unreachable."""
        if self._mechanisms is None:
            self._mechanisms = accepted_mechanisms(self.connection, "moldau-console")
        return self._mechanisms

    def with_password(self, user: str, password: str) -> list[Connection]:
        """One connection per accepted password mechanism: the user may have credentials for only one."""
        accepted = [each for each in PASSWORD_MECHANISMS if each in self.mechanisms()] or [PASSWORD_MECHANISMS[0]]
        return [
            self._as({"sasl.mechanism": each, "sasl.username": user, "sasl.password": password}) for each in accepted
        ]

    def with_token(self, token: str) -> Connection:
        """A connection that authenticates with an access token."""
        return self._as({"sasl.mechanism": TOKEN, "sasl.password": token})

    def _as(self, credentials: Mapping[str, str]) -> Connection:
        protocol = "sasl_ssl" if self.tls else "sasl_plaintext"
        settings = {**self.connection.settings, **credentials, "security.protocol": protocol}
        return replace(self.connection, settings=settings)


def subject_of(token: str) -> str:
    """The token's subject, for display only: the broker verifies the token."""
    try:
        claims = token.split(".")[1]
        subject = json.loads(urlsafe_b64decode(claims + "=" * (-len(claims) % 4)))["sub"]
        return subject if isinstance(subject, str) and subject else TOKEN
    except (ValueError, LookupError, TypeError):
        return TOKEN
