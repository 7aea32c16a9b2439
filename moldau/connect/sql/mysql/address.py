"""Translates the parameters of a MySQL or MariaDB URL into connection options for PyMySQL.

A URL names one host. It may use the parameters of MySQL's JDBC driver, MariaDB's JDBC driver or PyMySQL. Unlike in
JDBC, `useSSL=true` never falls back to an unencrypted connection. Sessions always use utf8mb4 and UTC.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from ssl import TLSVersion
from typing import Any

from moldau.connect.mysql_tls import VERSION_PARAMETERS, parse_tls_versions


@dataclass(frozen=True)
class MySQLAddress:
    """The address and options of a MySQL connection.

    `parameters` are arguments of `pymysql.connect`. `tls_files` can have the keys `ca`, `cert`, `key` and `password`.
    """

    parameters: Mapping[str, Any] = field(repr=False)
    ssl_mode: str = "preferred"
    tls_files: Mapping[str, str] = field(default_factory=dict, repr=False)
    session_variables: str = ""
    zero_dates: str = "text"  # how 0000-00-00 is read: text, null, round or exception
    has_booleans: bool = False  # whether TINYINT(1) is read as a boolean
    year_is_date: bool = True
    tls_versions: tuple[TLSVersion, ...] = ()  # if empty, any version is allowed


_TEXTS = {
    "user": "user",
    "password": "password",
    "unix_socket": "unix_socket",
    "localSocket": "unix_socket",
    "localSocketAddress": "bind_address",
}
_TIMEOUTS = {  # Maps each timeout parameter of the URL to PyMySQL's argument, and to the parameter's units per second.
    "connectTimeout": ("connect_timeout", 1000),
    "socketTimeout": ("read_timeout", 1000),
    "connect_timeout": ("connect_timeout", 1),
    "read_timeout": ("read_timeout", 1),
    "write_timeout": ("write_timeout", 1),
}
_TLS_FILES = {
    "serverSslCert": "ca",
    "ssl_ca": "ca",
    "ssl_cert": "cert",
    "ssl_key": "key",
    "ssl_key_password": "password",
}
_SSL_MODES = {
    **{mode: mode for mode in ("disabled", "preferred", "required", "verify_ca", "verify_identity")},
    "disable": "disabled",
    "trust": "required",
    "verify-ca": "verify_ca",
    "verify-full": "verify_identity",
}
_ZERO_DATES = {"converttonull": "null", "convert_to_null": "null", "round": "round", "exception": "exception"}
_UTF8 = {name: name for name in ("utf8", "utf-8", "utf8mb4")}
_BOOLEANS = {"true": True, "yes": True, "": True, "false": False, "no": False}
# These parameters are ignored, because they only tune the Java driver or match what Moldau already does. Confluent's
# connectors also ignore the time zone parameters in favor of db.timezone, and read TINYINT(1) as int8 regardless of
# tinyInt1isBit.
_WITHOUT_EFFECT = (
    "allowMultiQueries allowLoadLocalInfile allowPublicKeyRetrieval autoReconnect autoReconnectForPools"
    " cacheCallableStmts cachePrepStmts cacheResultSetMetadata cacheServerConfiguration connectionAttributes"
    " connectionTimeZone defaultFetchSize elideSetAutoCommits failOverReadOnly forceConnectionTimeZoneToSession"
    " initialTimeout maintainTimeStats maxAllowedPacket maxReconnects netTimeoutForStreamingResults"
    " nullCatalogMeansCurrent nullDatabaseMeansCurrent nullNamePatternMatchesAll permitMysqlScheme prepStmtCacheSize"
    " prepStmtCacheSqlLimit rewriteBatchedStatements serverTimezone tcpKeepAlive tcpNoDelay tinyInt1isBit"
    " useBulkStmts useCompression useCursorFetch useInformationSchema useJDBCCompliantTimezoneShift"
    " useLegacyDatetimeCode useLocalSessionState useOldAliasMetadataBehavior useServerPrepStmts useTimezone useUnicode"
    " alwaysSendSetIsolation disableMariaDbDriver enableQueryTimeouts noAccessToProcedureBodies useAffectedRows"
    " useBatchMultiSend useFastDateParsing useLocalTransactionState usePipelineAuth"
)


def mysql_address(place: Mapping[str, str], asked: Mapping[str, str], *, mariadb: bool) -> MySQLAddress:
    """Build a MySQL address from the parts of a URL. Raise ValueError for an unsupported parameter.

    `place` has the login, host, port and dbname, and `asked` has the URL's parameters. `mariadb` says that the URL was
    written for MariaDB's JDBC driver.
    """
    if "," in place.get("host", ""):
        raise ValueError("several hosts are not supported for MySQL: name one server, or a proxy")
    parameters: dict[str, Any] = {"database" if name == "dbname" else name: value for name, value in place.items()}
    parameters["port"] = int(place.get("port", 3306))
    left = {name: value for name, value in asked.items() if name not in _WITHOUT_EFFECT.split()}
    parameters |= {argument: left.pop(name) for name, argument in _TEXTS.items() if name in left}
    for name, (argument, units) in _TIMEOUTS.items():
        if not (text := left.pop(name, "0")).isdecimal():
            raise ValueError(f"the parameter {name}={text} is not a whole number")
        if int(text):
            parameters[argument] = int(text) / units
    for name in ("characterEncoding", "characterSetResults", "charset"):
        _choice(left, name, _UTF8, None)
    # Accept this parameter, but ignore it. If the database is missing, the connection error says so.
    _choice(left, "createDatabaseIfNotExist", _BOOLEANS, None)
    files = {role: left.pop(name) for name, role in _TLS_FILES.items() if name in left}
    address = MySQLAddress(
        parameters,
        ssl_mode=_ssl_mode(left, files, mariadb=mariadb),
        tls_files=files,
        session_variables=left.pop("sessionVariables", ""),
        zero_dates=_choice(left, "zeroDateTimeBehavior", _ZERO_DATES, "text"),
        has_booleans=_choice(left, "transformedBitIsBoolean", _BOOLEANS, False),
        year_is_date=_choice(left, "yearIsDateType", _BOOLEANS, True),
        tls_versions=_tls_versions(left),
    )
    for name in left:
        advice = ": give PEM files as ssl_ca, ssl_cert and ssl_key" if "store" in name.lower() else ""
        if "cipher" in name.lower():
            advice = ": limit the cipher suites on the server, with ssl_cipher and tls_ciphersuites"
        raise ValueError(f"the parameter {name} is not supported for MySQL{advice}")
    return address


def _choice(left: dict[str, str], name: str, choices: Mapping[str, Any], default: Any) -> Any:
    """Remove a parameter from `left`, and return its entry in `choices`, or `default` if it is absent."""
    if name not in left:
        return default
    value = left.pop(name)
    if value.lower() not in choices:
        raise ValueError(f"the parameter {name}={value} is not supported: use {', '.join(filter(None, choices))}")
    return choices[value.lower()]


def _tls_versions(left: dict[str, str]) -> tuple[TLSVersion, ...]:
    """Remove the TLS version parameters from `left`, and return the versions that they allow."""
    lists = {name: parse_tls_versions(left.pop(name)) for name in VERSION_PARAMETERS if name in left}
    if len(set(lists.values())) > 1:
        raise ValueError(f"the parameters {' and '.join(lists)} name different TLS versions: remove one")
    return next(iter(lists.values()), ())


def _ssl_mode(left: dict[str, str], files: Mapping[str, str], *, mariadb: bool) -> str:
    """Remove the TLS parameters from `left`, and return the SSL mode that they select.

    `sslMode` takes precedence over older parameters such as `useSSL`. By default, `useSSL` verifies the server's
    certificate only in a URL for MariaDB's driver.
    """
    uses = _choice(left, "useSSL", _BOOLEANS, _choice(left, "useSsl", _BOOLEANS, None))
    requires = _choice(left, "requireSSL", _BOOLEANS, False)
    verifies = _choice(left, "verifyServerCertificate", _BOOLEANS, None)
    trusts = _choice(left, "trustServerCertificate", _BOOLEANS, False) or verifies is False
    mode: str | None = _choice(left, "sslMode", _SSL_MODES, _choice(left, "ssl-mode", _SSL_MODES, None))
    if mode is not None:
        return mode
    if uses is False:
        return "disabled"
    if verifies:
        return "verify_ca"
    if not trusts and ("ca" in files or (uses and mariadb)):
        return "verify_identity"
    return "required" if uses or requires or files else "preferred"
