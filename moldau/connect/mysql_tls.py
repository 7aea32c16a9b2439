"""Limits the TLS versions of a connection to MySQL or MariaDB, for the capture and SQL connectors."""

from __future__ import annotations

from collections.abc import Sequence
from ssl import TLSVersion
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import pymysql

# The parameter has three names: in MySQL's driver before 8.0.28, in that driver since 8.0.28, and in MariaDB's driver.
VERSION_PARAMETERS = ("enabledTLSProtocols", "tlsVersions", "enabledSslProtocolSuites")

_VERSIONS = {"tlsv1.2": TLSVersion.TLSv1_2, "tlsv1.3": TLSVersion.TLSv1_3}
_OBSOLETE = ("tlsv1", "tlsv1.0", "tlsv1.1")


def parse_tls_versions(text: str) -> tuple[TLSVersion, ...]:
    """Parse a list of TLS versions such as `TLSv1.1,TLSv1.2`, ignoring the obsolete ones.

    Raise ValueError if a name is unknown or no version remains.
    """
    names = set(text.lower().replace(",", " ").replace(";", " ").split()).difference(_OBSOLETE)
    if not names or not names <= _VERSIONS.keys():
        raise ValueError(f"{text!r} is not a list of supported TLS versions: use TLSv1.2, TLSv1.3 or both")
    return tuple(sorted(_VERSIONS[name] for name in names))


def connect_with_versions(versions: Sequence[TLSVersion], **arguments: Any) -> pymysql.Connection[Any]:
    """Connect with PyMySQL, allowing only the given TLS versions. Raise MySQLError on failure.

    If `versions` is empty, the driver's defaults apply. The connection ends if it falls silent.
    """
    import pymysql  # imported here, so that settings can be validated without the driver

    from moldau.worker.liveness.mysql import WatchedConnection

    # Passing our own SSL context would make TLS mandatory, so change the context that the driver creates.
    connection: pymysql.Connection[Any] = WatchedConnection(defer_connect=True, **arguments)
    if versions and (context := getattr(connection, "ctx", None)):
        context.minimum_version, context.maximum_version = min(versions), max(versions)
    try:
        connection.connect()
    except pymysql.OperationalError as error:
        if not versions or "SSL" not in str(error) or "CERTIFICATE" in str(error):
            raise
        allowed = " and ".join(version.name.replace("_", ".") for version in versions)
        advice = f"enabledTLSProtocols allows only {allowed}: compare it with the server's tls_version"
        raise pymysql.OperationalError(error.args[0], f"{error.args[-1]}; {advice}") from None
    return connection
