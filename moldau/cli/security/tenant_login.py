"""`--save FILE` creates a SCRAM user with a random password, and makes it an administrator of the tenant.

- The cluster needs a SASL listener with SCRAM.
- The file has mode 600. It contains the login, the cluster's addresses, and the certificates that your own connection
  trusts. It works with `--command-config`, `[client] config`, Kafka's tools and Java clients.
- The addresses are the one that you connect to and those of the other brokers. If you connect without SASL, they are
  those of the brokers' SASL listener. `--address SASL_SSL://HOST:PORT,...` names others.
- Programs need one of these addresses to reconnect, so add more when a single node grows into a cluster.
  `MOLDAU_BOOTSTRAP` and a profile's address take precedence over the file.
- An existing file or password is not overwritten. If the file is lost, run
  `moldau tenant alter red --save FILE --user admin2`.

Implementation:
The file is written before the user is created, so a password is never lost. A file whose user does not exist is the
remnant of an interrupted run, and the only kind that is replaced.
"""

from __future__ import annotations

import os
import re
import secrets
import tempfile
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.output import message
from moldau.cli.platform.ports import join_address
from moldau.client.admin import users
from moldau.client.admin.configs import describe_broker_configs
from moldau.client.admin.propagation import read_until
from moldau.client.config import Connection, split_address
from moldau.client.errors import NotFound, Unreachable
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError
from moldau.core.base.syncs import sync_file
from moldau.core.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from moldau.security.sasl.scram import ScramMechanism
from moldau.security.tenants.tenant import Tenant

PASSWORD_BYTES = 24
SASL_PROTOCOLS = ("SASL_SSL", "SASL_PLAINTEXT")  # the preferred one first
MECHANISMS = (ScramMechanism.SCRAM_SHA_512, ScramMechanism.SCRAM_SHA_256)
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)
_USER = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,99}")
_HINT_ADDRESS = "--address SASL_SSL://HOST:PORT names the listener for the tenant's clients"


@dataclass(frozen=True, slots=True)
class LoginFile:
    """The file to write, and how the tenant's clients reach the cluster. `tls`: Java's settings."""

    path: Path
    user: str
    bootstrap: str
    protocol: str
    mechanism: ScramMechanism
    tls: dict[str, str]

    def check(self, connection: Connection, tenant: Tenant | None) -> None:
        """Fail before anything is changed. `tenant` is None if it does not exist yet."""
        if tenant is not None and has_user(connection, tenant.stored_user(self.user)):
            raise CliError(
                f"user {tenant.stored_user(self.user)} already exists, and its password cannot be read",
                hint="--user NAME saves the login of another administrator",
            )
        if os.path.lexists(self.path) and not (tenant is not None and self._is_remnant(tenant)):
            raise CliError(f"{self.path} already exists", hint="delete it, or choose another name")
        if not self.path.parent.is_dir() or not os.access(self.path.parent, os.W_OK):
            raise CliError(f"cannot write {self.path}: {self.path.parent} is not a writable directory")

    def save(self, connection: Connection, tenant: Tenant) -> None:
        user, password = tenant.stored_user(self.user), secrets.token_urlsafe(PASSWORD_BYTES)
        text = self._text(tenant, password)
        if replace := self._is_remnant(tenant):
            message(f"replacing {self.path}: its user {user} does not exist")
        _write_private(self.path, text, replace=replace)
        users.set_password(connection, user, password, [self.mechanism])
        _await_user(connection, user)
        message(f"saved the login of {user} to {self.path}")
        try:
            Connection.build(None, "", text, timeout_s=connection.timeout_s).check()
        except MoldauError as error:
            message(f"warning: the login in {self.path} does not work from this machine: {error}")

    def _header(self, tenant: Tenant) -> str:
        return f"# The administrator {self.user} of the tenant {tenant.name} ({tenant.id}). Keep this file secret.\n"

    def _is_remnant(self, tenant: Tenant) -> bool:
        header = self._header(tenant).encode()
        if self.path.is_symlink() or not self.path.is_file():
            return False
        with self.path.open("rb") as file:
            return file.read(len(header)) == header

    def _text(self, tenant: Tenant, password: str) -> str:
        login = f'username="{tenant.stored_user(self.user)}" password="{password}"'
        settings = {
            "bootstrap.servers": self.bootstrap,
            "security.protocol": self.protocol,
            "sasl.mechanism": self.mechanism.sasl_name,
            "sasl.jaas.config": f"org.apache.kafka.common.security.scram.ScramLoginModule required {login};",
            **self.tls,
        }
        return self._header(tenant) + "".join(f"{key}={value}\n" for key, value in settings.items())


def login_file(connection: Connection, path: str, user: str, address: str | None) -> LoginFile:
    """Find the SASL listener and the mechanism. By default that is the listener of `connection`, if it has SASL."""
    if not _USER.fullmatch(user):
        raise CliError(f"--user {user!r}: use up to 100 letters, digits, '.', '_', '@' and '-'", code=Exit.USAGE)
    with BrokerPool(connection) as brokers:
        configs = [
            {each.name: each.value or "" for each in describe_broker_configs(brokers, node)}
            for node in sorted(brokers.nodes())
        ]
        addresses = [address for _, address in sorted(brokers.nodes().items())]
    own = connection.settings.get("security.protocol", "").upper()
    if address is not None:
        protocol, bootstrap = _parse_address(address)
    elif own in SASL_PROTOCOLS:
        protocol, bootstrap = own, _with_all_brokers(connection.bootstrap, addresses)
    else:
        protocol, bootstrap = _sasl_listener(configs, [host for host, _ in addresses])
    tls = _trust(connection) if protocol == "SASL_SSL" else {}
    return LoginFile(
        Path(path), user, bootstrap, protocol, _mechanism(connection, protocol, bootstrap, configs[0]), tls
    )


def _with_all_brokers(bootstrap: str, brokers: list[tuple[str, int]]) -> str:
    """New connections begin at a bootstrap server, so a login with one address would depend on that broker."""
    if len(brokers) < 2:
        return bootstrap
    given = [split_address(server) for server in bootstrap.split(",")]
    return ",".join(join_address(*address) for address in dict.fromkeys([*given, *brokers]))


def _parse_address(address: str) -> tuple[str, str]:
    protocol, _, servers = address.partition("://")
    if protocol.upper() not in SASL_PROTOCOLS:
        raise CliError(f"--address {address}: it must start with SASL_SSL:// or SASL_PLAINTEXT://", code=Exit.USAGE)
    return protocol.upper(), ",".join(join_address(*split_address(each)) for each in servers.split(","))


def _sasl_listener(configs: list[dict[str, str]], hosts: list[str]) -> tuple[str, str]:
    """The brokers' only SASL listener for clients, preferably with TLS."""
    found: dict[tuple[str, str], list[str]] = {}
    for config, default_host in zip(configs, hosts, strict=True):
        protocols = dict(each.upper().partition(":")[::2] for each in _items(config, "listener.security.protocol.map"))
        listeners = (*_items(config, "listeners"), *_items(config, "advertised.listeners"))
        for name, place in {each.partition("://")[0].upper(): each.partition("://")[2] for each in listeners}.items():
            host, _, port = place.rpartition(":")
            if name not in _items(config, "controller.listener.names") and port != "0":
                server = join_address(default_host, int(port)) if host in ("", "0.0.0.0", "[::]") else place
                found.setdefault((protocols.get(name, name), name), []).append(server)
    for protocol in SASL_PROTOCOLS:
        names = sorted(name for kind, name in found if kind == protocol)
        if len(names) > 1:
            raise CliError(f"the brokers have several SASL listeners: {', '.join(names)}", hint=_HINT_ADDRESS)
        if names:
            return protocol, ",".join(found[protocol, names[0]])
    raise CliError("--save needs a SASL listener, and the brokers' settings name none", hint=_HINT_ADDRESS)


def _items(config: dict[str, str], key: str) -> list[str]:
    return [each.strip() for each in config.get(key, "").split(",") if each.strip()]


def _mechanism(connection: Connection, protocol: str, bootstrap: str, config: dict[str, str]) -> ScramMechanism:
    """Only the listener knows its own mechanisms. If it cannot be reached from here, the broker's default is used."""
    without_login = {**connection.settings, "security.protocol": protocol.removeprefix("SASL_")}
    try:
        address = split_address(bootstrap.partition(",")[0])
        with BrokerConnection(address, "moldau", connection.timeout_s, without_login) as link:
            enabled = link.ask(SaslHandshakeRequest(MECHANISMS[0].sasl_name), SaslHandshakeResponse).mechanisms
    except MoldauError:
        enabled = _items(config, "sasl.enabled.mechanisms")
    for mechanism in MECHANISMS:
        if mechanism.sasl_name in enabled:
            return mechanism
    raise CliError(
        f"--save creates a SCRAM login, but {bootstrap} does not offer SCRAM",
        hint="add SCRAM-SHA-512 to sasl.enabled.mechanisms, or name an administrator with --admin instead",
    )


def _trust(connection: Connection) -> dict[str, str]:
    """The caller's trusted certificates, inline so that the file works on other machines. Never a private key."""
    settings = connection.settings
    pem, location = settings.get("ssl.ca.pem", ""), settings.get("ssl.ca.location", "")
    if not pem and os.path.isfile(location):
        pem = Path(location).read_text("ascii", errors="replace")
    elif not pem and os.path.isdir(location):
        message("warning: ssl.ca.location is a directory, so the file relies on the system's certificates")
    lines = [line.strip() for each in _CERTIFICATE.findall(pem) for line in each.splitlines()]
    found = {"ssl.truststore.type": "PEM", "ssl.truststore.certificates": " \\\n  ".join(lines)} if lines else {}
    if settings.get("ssl.endpoint.identification.algorithm", "").lower() == "none":
        found["ssl.endpoint.identification.algorithm"] = ""
    return found


def has_user(connection: Connection, name: str) -> bool:
    try:
        return bool(users.users(connection, [name]))
    except NotFound:
        return False


def _await_user(connection: Connection, name: str) -> None:
    """The next command may log in to any broker."""
    with BrokerPool(connection) as brokers:
        servers = [join_address(*address) for address in brokers.nodes().values()]
    for server in servers:
        there = connection.with_settings({"bootstrap.servers": server})
        with suppress(Unreachable):
            read_until(partial(has_user, there, name), bool, connection.timeout_s)


def _write_private(path: Path, text: str, *, replace: bool) -> None:
    """The file appears complete or not at all, with mode 600."""
    handle, temporary = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with open(handle, "w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            sync_file(handle)
        if not replace:
            os.close(os.open(path, os.O_CREAT | os.O_EXCL, 0o600))  # fails if it has appeared meanwhile
        os.replace(temporary, path)
    except BaseException:
        os.unlink(temporary)
        raise
