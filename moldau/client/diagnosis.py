"""Why a cluster does not serve a client: the one diagnosis that every command shares.

librdkafka tries again for as long as it may and says "timed out" in the end. Here the usual causes are looked for, in
the order in which a client meets them: no listener, a refused login, no active controller, an advertised address that
cannot be reached from here or that the broker's certificate does not name, a full or failed disk.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from moldau.client.config import Connection, split_address
from moldau.client.errors import (
    AdvertisedUnreachable,
    AdvertisedUntrusted,
    DiskTrouble,
    NoAnswer,
    NoQuorum,
    NotServed,
    TlsFailed,
)
from moldau.client.link import try_login
from moldau.client.wire import Brokers
from moldau.client.wire_admin import NO_CONTROLLER, LogDirectory, log_directories, quorum
from moldau.core.base.errors import ErrorCode, KafkaError, MoldauError

# No step waits longer: whoever asks has waited already.
STEP_S = 2.0
# Enough to tell that a cluster gives addresses of another network.
BROKERS_TRIED = 3
# With less room than the largest batch that a topic takes by default, a disk counts as full.
FULL_BYTES = 1 << 20
_WILDCARDS = frozenset({"", "0.0.0.0", "::"})

Address = tuple[str, int]
Dial = Callable[[str, int, float], str]


def find_cause(connection: Connection) -> Exception | None:
    """What keeps clients of this connection from being served, as an exception to raise; None if nothing is found."""
    quick = replace(connection, timeout_s=min(connection.timeout_s, STEP_S))
    try:
        quick.check()
    except MoldauError as error:
        return error
    try:
        with Brokers(quick) as brokers:
            nodes = brokers.nodes()
    except (MoldauError, OSError) as error:
        # librdkafka knows more kinds of logins, and often the reason; but not why a server is silent.
        refusal = None if isinstance(error, NoAnswer) else quick.refusal()
        return refusal or NotServed(f"{connection.bootstrap} takes connections, and answers no request: {error}")
    # Without a controller, brokers that are down stay in the metadata, and would look like wrong addresses.
    return _quorum_trouble(quick) or advertised_trouble(quick, nodes) or _disk_trouble(quick)


def _quorum_trouble(connection: Connection) -> NoQuorum | None:
    """For a cluster whose broker has just responded. It forwards DescribeQuorum to the active controller."""
    try:
        quorum(connection)
    except NoAnswer:
        return NoQuorum(connection.bootstrap)
    except KafkaError as error:
        return NoQuorum(connection.bootstrap) if error.code in NO_CONTROLLER else None
    except (MoldauError, OSError):
        pass  # the request is not supported, or the connection broke: neither says anything about the quorum
    return None


def find_lasting_cause(connection: Connection) -> AdvertisedUnreachable | DiskTrouble | None:
    """As `find_cause`, only for what more waiting does not mend.

    That is a disk that is full, or a cluster that answers while none of its brokers can be reached where it says. A
    broker that is just starting again is no such cause.
    """
    quick = replace(connection, timeout_s=min(connection.timeout_s, STEP_S))
    try:
        with Brokers(quick) as brokers:
            nodes = brokers.nodes()
    except (MoldauError, OSError):
        return None
    asked = {split_address(server) for server in connection.bootstrap.split(",")}
    unreachable = [
        None if address in asked else advertised_trouble(quick, {node_id: address})
        for node_id, address in sorted(nodes.items())[:BROKERS_TRIED]
    ]
    return unreachable[0] if unreachable and all(unreachable) else _disk_trouble(quick)


def advertised_trouble(
    connection: Connection, nodes: Mapping[int, Address], dial: Dial | None = None
) -> AdvertisedUnreachable | None:
    """The first broker that cannot be reached from here at the address that it gives to clients."""
    for node_id, (host, port) in sorted(nodes.items()):
        where = (
            f"the cluster answers at {connection.bootstrap}, but broker {node_id} sends its clients to "
            f"{host}:{port} (advertised.listeners)"
        )
        problem = (dial or connect)(host, port, connection.timeout_s)
        if problem:
            return AdvertisedUnreachable(f"{where}: {problem}")
        problem = tls_problem(connection.settings, (host, port), connection.timeout_s)
        if problem:
            return AdvertisedUntrusted(f"{where}: {problem}")
    return None


def connect(host: str, port: int, timeout_s: float) -> str:
    """Why no connection opens, in words; empty when one does."""
    if host in _WILDCARDS:
        return "nobody can connect to a wildcard address"
    try:
        socket.create_connection((host, port), timeout=timeout_s).close()
    except socket.gaierror:
        return "the name is not known here"
    except OSError as error:
        return (error.strerror or str(error)).lower()
    return ""


def tls_problem(settings: Mapping[str, str], address: Address, timeout_s: float) -> str:
    """Why TLS with a broker fails, in words; empty when it does not, or when `settings` ask for none."""
    if not settings.get("security.protocol", "").lower().endswith("ssl"):
        return ""
    try:
        try_login(address, timeout_s, {**settings, "security.protocol": "ssl"})  # no SASL: one login was enough
    except TlsFailed as error:
        return str(error)
    except MoldauError:
        pass  # the connection broke: that is no matter of the address
    return ""


def _disk_trouble(connection: Connection) -> DiskTrouble | None:
    try:
        return disk_trouble(log_directories(connection))
    except (MoldauError, OSError):
        return None  # who may not see the directories learns nothing of them


def disk_trouble(directories: Sequence[LogDirectory]) -> DiskTrouble | None:
    """The first log directory that takes no records. Apache Kafka and Moldau say how much room is left."""
    for each in directories:
        where = f"log directory {each.path} of broker {each.broker}"
        if each.error:
            return DiskTrouble(f"{where} has failed: {ErrorCode(each.error).name}")
        if 0 <= each.usable_bytes < FULL_BYTES:
            return DiskTrouble(f"the disk is full: {each.usable_bytes // 1024} KiB are left for {where}")
    return None
