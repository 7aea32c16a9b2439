"""Takes a PostgreSQL client through the start of its connection: TLS, the protocol's version and the login."""

from __future__ import annotations

import re
import ssl
from collections.abc import Callable
from typing import NamedTuple

from moldau.sql.postgres.backend import Backend
from moldau.sql.postgres.protocol.channel import Channel
from moldau.sql.postgres.protocol.errors import PostgresError, SqlState
from moldau.sql.postgres.protocol.messages import Fields, message
from moldau.sql.postgres.protocol.settings import BOOLEANS, checked_value
from moldau.sql.service.logins import QueryLogin

CANCEL_REQUEST = 80877102
_SSL_REQUEST = 80877103
_GSS_REQUEST = 80877104
ALPN_PROTOCOL = "postgresql"
_VERSION_3_0 = 3 << 16
_MESSAGE_BYTES_MAX = 10_000
_PASSWORD_BYTES_MAX = 65_535  # as in PostgreSQL; an access token with many groups is long


class Client(NamedTuple):
    """A user who has logged in, with the initial settings of the session."""

    user: str
    login: QueryLogin
    settings: dict[str, str]
    tenant: str

    @property
    def identity(self) -> tuple[str, str, str]:
        """What the sessions that may see and end each other have in common.

        Only the broker knows which user a token stands for. So sessions with a token must have the same token.
        """
        return self.tenant, self.user, self.login.token

    @property
    def owner(self) -> str:
        """The tenant or user whose limit of connections applies to this client."""
        return f"{self.tenant}/" if self.tenant else self.user


def negotiate_encryption(channel: Channel, tls: Callable[[], ssl.SSLContext] | None) -> tuple[int, Fields]:
    """Respond to the client's requests for encryption. Return the code and the other fields of its next message."""
    unused = {_SSL_REQUEST, _GSS_REQUEST}
    if channel.starts_with_tls():
        if tls is None:
            raise ConnectionError("the client has started TLS, but the port has no certificate")
        if channel.start_tls(tls()) != ALPN_PROTOCOL:
            raise PostgresError(SqlState.PROTOCOL_VIOLATION, f'direct TLS needs the ALPN protocol "{ALPN_PROTOCOL}"')
    while True:
        fields = channel.receive_fields(_MESSAGE_BYTES_MAX)
        if (code := fields.integer()) not in unused:
            return code, fields
        unused.remove(code)
        context = tls() if tls and code == _SSL_REQUEST and not channel.is_encrypted else None
        channel.send(b"S" if context else b"N")
        channel.flush()
        if context:
            channel.start_tls(context)


def log_in(channel: Channel, version: int, startup: Fields, backend: Backend, defaults: dict[str, str]) -> Client:
    """Read a StartupMessage, and check the credentials if the cluster has logins. Raise MoldauError on failure."""
    if version >> 16 != 3:
        raise PostgresError(SqlState.NOT_SUPPORTED, "only version 3 of the protocol is supported")
    parameters = {name: startup.text() for name in iter(startup.text, "")}
    extensions = [name for name in parameters if name.startswith("_pq_.")]
    if version != _VERSION_3_0 or extensions:
        channel.send(message(b"v", _VERSION_3_0, len(extensions), *extensions))  # NegotiateProtocolVersion
    user = parameters.pop("user", "")
    login = backend.log_in(user, _ask_password(channel) if backend.needs_password() else "")
    if (database := parameters.pop("database", "")) not in ("", "moldau"):
        raise PostgresError(SqlState.UNKNOWN_DATABASE, f'database "{database}" does not exist; connect to "moldau"')
    if BOOLEANS.get(parameters.pop("replication", "false").lower(), True):
        raise PostgresError(SqlState.NOT_SUPPORTED, "replication is not supported; read the topics with a consumer")
    chosen = _parse_options(parameters.pop("options", ""))
    chosen |= {name.lower(): value for name, value in parameters.items() if name not in extensions}
    settings = defaults | {"session_authorization": login.user}
    for name, value in chosen.items():
        settings[name] = checked_value(name, value, settings)
    return Client(login.user, login, settings, backend.tenant_of(login))


def _ask_password(channel: Channel) -> str:
    """Return the client's password. SCRAM cannot be used, because queries log in at the broker with this password."""
    if not channel.is_encrypted:
        raise PostgresError(SqlState.INVALID_LOGIN, "a login needs TLS; connect with sslmode=verify-full")
    channel.send(message(b"R", 3))  # AuthenticationCleartextPassword
    channel.flush()
    if channel.receive(1) != b"p":
        raise PostgresError(SqlState.PROTOCOL_VIOLATION, "expected a password")
    return channel.receive_fields(_PASSWORD_BYTES_MAX).text()


def _parse_options(options: str) -> dict[str, str]:
    """Return the settings in a text like `-c name=value --name=value`, in which a backslash escapes a space."""
    words = (re.sub(r"^-[-c]|\\(.)", r"\1", word) for word in re.findall(r"(?:\\.|\S)+", options))
    assignments = (word.partition("=") for word in words if word)
    return {name.lower().replace("-", "_"): value for name, _, value in assignments}
