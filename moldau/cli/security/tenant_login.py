"""Implements --save of `moldau tenant`: creates an administrator's SCRAM user, and writes its login to a file.

The file has mode 600. It contains the login, the cluster's addresses and the trusted certificates, under the setting
names of Java clients.

The file is written before the user is created, so a password is never lost. An existing file is not replaced, with one
exception: an interrupted run has written the file, but has not created the user.
"""

from __future__ import annotations

import os
import re
import secrets
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from moldau.cli.common.addresses import join_address
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.output import message
from moldau.client.admin import users
from moldau.client.admin.configs import describe_broker_configs
from moldau.client.admin.propagation import read_until
from moldau.client.config import Connection, split_address
from moldau.client.errors import NotFound, Unreachable
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError
from moldau.core.base.private_files import write_private
from moldau.core.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from moldau.security.sasl.scram import ScramMechanism
from moldau.security.tenants.tenant import Tenant

PASSWORD_BYTES = 24
SASL_PROTOCOLS = ("SASL_SSL", "SASL_PLAINTEXT")  # the preferred one first
MECHANISMS = (ScramMechanism.SCRAM_SHA_512, ScramMechanism.SCRAM_SHA_256)
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)
_USER = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,99}")
_HINT_ADDRESS = "choose the listener for the tenant's clients with --address SASL_SSL://HOST:PORT"


@dataclass(frozen=True, slots=True)
class LoginFile:
    """The client settings file to write for a tenant's administrator. `tls` uses the setting names of Java clients."""

    path: Path
    user: str
    bootstrap: str
    protocol: str
    mechanism: ScramMechanism
    tls: dict[str, str]

    def check(self, connection: Connection, tenant: Tenant | None) -> None:
        """Raise CliError if the user or the file already exists, or if the file cannot be written.

        A file that an interrupted run has left for this user is accepted. Call this before changing anything. `tenant`
        is None if the tenant does not exist yet.
        """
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
        """Write the file with a new password, create the user, and warn if the login does not work."""
        user = tenant.stored_user(self.user)
        password = secrets.token_urlsafe(PASSWORD_BYTES)
        text = self._text(tenant, password)
        if replace := self._is_remnant(tenant):
            message(f"replacing {self.path}: its user {user} does not exist")
        write_private(self.path, text, replace=replace)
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
        """Return whether an earlier run has written the file for the same user and tenant."""
        header = self._header(tenant).encode()
        if self.path.is_symlink() or not self.path.is_file():
            return False
        with self.path.open("rb") as file:
            return file.read(len(header)) == header

    def _text(self, tenant: Tenant, password: str) -> str:
        """Return the content of the login file, in properties format."""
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
    """Choose the listener, SCRAM mechanism and certificates for a login file, without writing it yet.

    Without `address`, the listener of `connection` is used if it has SASL, and otherwise the brokers' SASL listener.
    """
    if not _USER.fullmatch(user):
        raise CliError(f"--user {user!r}: use up to 100 letters, digits, '.', '_', '@' and '-'", code=Exit.USAGE)
    with BrokerPool(connection) as brokers:
        configs = [
            {entry.name: entry.value or "" for entry in describe_broker_configs(brokers, node)}
            for node in sorted(brokers.nodes())
        ]
        addresses = [address for _, address in sorted(brokers.nodes().items())]
    current_protocol = connection.settings.get("security.protocol", "").upper()
    if address is not None:
        protocol, bootstrap = _parse_address(address)
    elif current_protocol in SASL_PROTOCOLS:
        protocol = current_protocol
        bootstrap = _with_all_brokers(connection.bootstrap, addresses)
    else:
        protocol, bootstrap = _sasl_listener(configs, [host for host, _ in addresses])
    tls = _trust(connection) if protocol == "SASL_SSL" else {}
    return LoginFile(
        path=Path(path),
        user=user,
        bootstrap=bootstrap,
        protocol=protocol,
        mechanism=_mechanism(connection, protocol, bootstrap, configs[0]),
        tls=tls,
    )


def _with_all_brokers(bootstrap: str, brokers: list[tuple[str, int]]) -> str:
    """Add all brokers to the bootstrap servers, so that clients do not depend on a single broker."""
    if len(brokers) < 2:
        return bootstrap
    servers = [split_address(server) for server in bootstrap.split(",")]
    return ",".join(join_address(*address) for address in dict.fromkeys([*servers, *brokers]))


def _parse_address(address: str) -> tuple[str, str]:
    protocol, _, servers = address.partition("://")
    if protocol.upper() not in SASL_PROTOCOLS:
        raise CliError(f"--address {address}: it must start with SASL_SSL:// or SASL_PLAINTEXT://", code=Exit.USAGE)
    return protocol.upper(), ",".join(join_address(*split_address(server)) for server in servers.split(","))


def _sasl_listener(configs: list[dict[str, str]], hosts: list[str]) -> tuple[str, str]:
    """Return the protocol and the addresses of the brokers' SASL listener for clients, preferring TLS.

    Raise CliError if there is no such listener, or if the choice is ambiguous.
    """
    servers: dict[tuple[str, str], list[str]] = {}
    for config, default_host in zip(configs, hosts, strict=True):
        protocols = dict(item.upper().partition(":")[::2] for item in _items(config, "listener.security.protocol.map"))
        listeners = (*_items(config, "listeners"), *_items(config, "advertised.listeners"))
        for name, place in {item.partition("://")[0].upper(): item.partition("://")[2] for item in listeners}.items():
            host, _, port = place.rpartition(":")
            if name not in _items(config, "controller.listener.names") and port != "0":
                server = join_address(default_host, int(port)) if host in ("", "0.0.0.0", "[::]") else place
                servers.setdefault((protocols.get(name, name), name), []).append(server)
    for protocol in SASL_PROTOCOLS:
        names = sorted(name for kind, name in servers if kind == protocol)
        if len(names) > 1:
            raise CliError(f"the brokers have several SASL listeners: {', '.join(names)}", hint=_HINT_ADDRESS)
        if names:
            return protocol, ",".join(servers[protocol, names[0]])
    raise CliError("--save needs a SASL listener, but none is configured on the brokers", hint=_HINT_ADDRESS)


def _items(config: dict[str, str], key: str) -> list[str]:
    return [item.strip() for item in config.get(key, "").split(",") if item.strip()]


def _mechanism(connection: Connection, protocol: str, bootstrap: str, config: dict[str, str]) -> ScramMechanism:
    """Return the strongest SCRAM mechanism that a listener offers. Raise CliError if it offers none.

    If the listener cannot be reached from here, the broker's sasl.enabled.mechanisms is used instead.
    """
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
    """Return Java truststore settings with the certificates that this connection trusts.

    The certificates are inline, so that the settings work on other machines. Private keys are never included.
    """
    settings = connection.settings
    pem = settings.get("ssl.ca.pem", "")
    location = settings.get("ssl.ca.location", "")
    if not pem and os.path.isfile(location):
        pem = Path(location).read_text("ascii", errors="replace")
    elif not pem and os.path.isdir(location):
        message("warning: ssl.ca.location is a directory, so the saved login uses the system's CA certificates instead")
    lines = [line.strip() for certificate in _CERTIFICATE.findall(pem) for line in certificate.splitlines()]
    tls = {"ssl.truststore.type": "PEM", "ssl.truststore.certificates": " \\\n  ".join(lines)} if lines else {}
    if settings.get("ssl.endpoint.identification.algorithm", "").lower() == "none":
        tls["ssl.endpoint.identification.algorithm"] = ""
    return tls


def has_user(connection: Connection, name: str) -> bool:
    try:
        return bool(users.users(connection, [name]))
    except NotFound:
        return False


def _await_user(connection: Connection, name: str) -> None:
    """Wait until every reachable broker knows the user, because the next command may log in to any of them."""
    with BrokerPool(connection) as brokers:
        servers = [join_address(*address) for address in brokers.nodes().values()]
    for server in servers:
        broker = connection.with_settings({"bootstrap.servers": server})
        with suppress(Unreachable):
            read_until(partial(has_user, broker, name), bool, connection.timeout_s)
