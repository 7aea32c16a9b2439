"""Parses `connection.url`. Every part of a URL is either used or rejected by name.

jdbc:postgresql://db.example:5432/shop?sslmode=verify-full    with the parameters of the JDBC driver
postgresql://db.example/shop?sslmode=verify-full              with those of libpq and psql
jdbc:sqlite:/var/lib/app/shop.db, sqlite:////var/lib/app/shop.db
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import parse_qsl, unquote

from moldau.connect.settings import Secret


@dataclass(frozen=True)
class PostgreSQLAddress:
    """`parameters` are those of libpq, such as host and sslmode."""

    parameters: Mapping[str, str] = field(repr=False)


@dataclass(frozen=True)
class SQLiteAddress:
    path: str


Address = PostgreSQLAddress | SQLiteAddress

_LIBPQ = (
    "application_name channel_binding client_encoding connect_timeout dbname fallback_application_name gssdelegation"
    " gssencmode gsslib host hostaddr keepalives keepalives_count keepalives_idle keepalives_interval krbsrvname"
    " load_balance_hosts options passfile password port require_auth requirepeer sslcert sslcertmode sslcompression"
    " sslcrl sslcrldir sslkey sslmode sslnegotiation sslpassword sslrootcert sslsni ssl_max_protocol_version"
    " ssl_min_protocol_version target_session_attrs tcp_user_timeout user"
)

# Parameters of the JDBC driver that libpq has under another name, or under its own.
_JDBC = {
    "ApplicationName": "application_name",
    "channelBinding": "channel_binding",
    "connectTimeout": "connect_timeout",
    "gssEncMode": "gssencmode",
    "options": "options",
    "password": "password",
    "requireAuth": "require_auth",
    "sslNegotiation": "sslnegotiation",
    "sslcert": "sslcert",
    "sslkey": "sslkey",
    "sslmode": "sslmode",
    "sslpassword": "sslpassword",
    "sslrootcert": "sslrootcert",
    "user": "user",
}
# Parameters that request what is done anyway.
_GRANTED = {("reWriteBatchedInserts", "true"), ("stringtype", "unspecified")}
_NO_CHECKS = "org.postgresql.ssl.NonValidatingFactory"


def parse_address(url: str, user: str | None = None, password: Secret | None = None) -> Address:
    """Parse a URL and the separate login settings. Raises ValueError, whose message contains no password."""
    text = url.removeprefix("jdbc:")
    jdbc = text != url
    scheme, _, rest = text.partition(":")
    if scheme == "sqlite":
        if user is not None or password is not None:
            raise ValueError("SQLite has no users: remove connection.user and connection.password")
        return _sqlite(rest, jdbc=jdbc)
    if scheme == "postgresql" or (scheme == "postgres" and not jdbc):
        return _postgresql(rest, {"user": user, "password": None if password is None else password.value}, jdbc=jdbc)
    raise ValueError("it must begin with jdbc:postgresql: or jdbc:sqlite:; other databases are not supported")


def _postgresql(rest: str, login: Mapping[str, str | None], *, jdbc: bool) -> PostgreSQLAddress:
    place, _, query = rest.partition("?")
    parameters = _place(place)
    asked: dict[str, str] = {}
    for name, value in parse_qsl(query, keep_blank_values=True):
        if name in asked:
            raise ValueError(f"the parameter {name} is given twice")
        asked[name] = value
    for name, value in (_from_jdbc(asked) if jdbc else asked).items():
        if name not in _LIBPQ.split():
            raise ValueError(f"PostgreSQL's client library has no parameter {name}")
        parameters[name] = value
    for name, given in login.items():
        if given is not None:
            if name in parameters:
                raise ValueError(f"the {name} is in both the URL and connection.{name}: remove one")
            parameters[name] = given
    return PostgreSQLAddress(parameters)


def _place(place: str) -> dict[str, str]:
    """Login, hosts, ports and database: //USER:PASSWORD@HOST:PORT,HOST:PORT/DATABASE, each of them optional."""
    if not place.startswith("//"):
        return {"dbname": unquote(place.strip("/"))} if place.strip("/") else {}
    authority, _, database = place[2:].partition("/")
    login, _, servers = authority.rpartition("@")
    user, _, password = login.partition(":")
    hosts, ports = [], []
    for server in filter(None, servers.split(",")):
        found = re.fullmatch(r"(\[[^\]]*\]|[^:]*)(?::([0-9]*))?", server)
        if found is None:
            raise ValueError("expected HOST or HOST:PORT after //; in a password, write : and @ as %3A, %40")
        hosts.append(unquote(found[1].strip("[]")))
        ports.append(found[2] or "5432")
    parts = {"user": user, "password": password, "dbname": database}
    parameters = {name: unquote(value) for name, value in parts.items() if value}
    return parameters | ({"host": ",".join(hosts), "port": ",".join(ports)} if hosts else {})


def _from_jdbc(asked: Mapping[str, str]) -> dict[str, str]:
    """Translate the JDBC driver's parameters to libpq's."""
    parameters: dict[str, str] = {}
    for name, value in asked.items():
        if name in _JDBC:
            parameters[_JDBC[name]] = value
        elif name == "ssl" and value in ("", "true", "false"):
            if value != "false" and "sslmode" not in asked:
                parameters["sslmode"] = "require" if asked.get("sslfactory") == _NO_CHECKS else "verify-full"
        elif name == "currentSchema":
            path = value.replace("\\", "\\\\").replace(" ", "\\ ")
            parameters["options"] = f"{asked.get('options', '')} -c search_path={path}".strip()
        elif (name, value) not in _GRANTED and not (name == "sslfactory" and value == _NO_CHECKS and "ssl" in asked):
            raise ValueError(f"the parameter {name}={value} is not supported")
    return parameters


def _sqlite(rest: str, *, jdbc: bool) -> SQLiteAddress:
    path, _, query = rest.partition("?")
    if query:
        raise ValueError(f"the parameter {query.partition('=')[0]} is not supported for SQLite")
    if not jdbc:
        if not path.startswith("///"):
            raise ValueError("a file's address is sqlite:///relative/path or sqlite:////absolute/path")
        path = unquote(path.removeprefix("///"))
    if path in ("", ":memory:"):
        raise ValueError("an in-memory database is lost when its connection closes: give the path of a file")
    return SQLiteAddress(path)
