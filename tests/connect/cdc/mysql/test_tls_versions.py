"""`enabledTLSProtocols` limits the TLS versions of capture and of the SQL connectors."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pymysql
import pytest

from moldau.connect.cdc.mysql.connection import Connection
from moldau.connect.cdc.mysql.source import MySqlSource
from moldau.connect.sql.address import parse_address
from moldau.connect.sql.drivers import connect
from tests.connect.cdc.mysql.mysql_capture import settings_for
from tests.support.apps.mariadb import MariaDB
from tests.support.security import certificates

VERSION = "SHOW SESSION STATUS LIKE 'Ssl_version'"


def server_with(versions: str, factory: pytest.TempPathFactory) -> MariaDB:
    pem = certificates.Site(factory.mktemp("tls")).broker
    return MariaDB(settings=f"ssl_cert = {pem}\nssl_key = {pem}\ntls_version = {versions}")


@pytest.fixture(scope="module")
def tls_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MariaDB]:
    server = server_with("TLSv1.2,TLSv1.3", tmp_path_factory)
    yield server
    server.stop()


def version_of_sql(server: MariaDB, parameters: str) -> str:
    with closing(connect(parse_address(f"jdbc:{server.address}?{parameters}"), writes=True)) as database:
        return str(database.query(VERSION)[0][1])


def version_of_capture(server: MariaDB, parameters: str) -> str:
    settings = {name: value for name, value in settings_for(server).items() if name != "database.ssl.mode"}
    settings |= dict(f"database.{parameter}".split("=") for parameter in parameters.split("&"))
    with closing(Connection(MySqlSource("shop", settings))) as connection:
        return str(connection.rows(VERSION)[0][1])


@pytest.mark.external
@pytest.mark.parametrize(
    ("parameters", "version"),
    [
        ("useSSL=true", "TLSv1.3"),
        ("useSSL=true&enabledTLSProtocols=TLSv1.2", "TLSv1.2"),
        ("enabledTLSProtocols=TLSv1,TLSv1.1,TLSv1.2", "TLSv1.2"),
        ("tlsVersions=TLSv1.2,TLSv1.3", "TLSv1.3"),
        ("useSSL=false&enabledSslProtocolSuites=TLSv1.2", ""),
    ],
)
def test_the_newest_allowed_version_is_used(tls_server: MariaDB, parameters: str, version: str) -> None:
    assert (version_of_sql(tls_server, parameters), version_of_capture(tls_server, parameters)) == (version, version)


@pytest.mark.slow
def test_a_limit_does_not_make_tls_required(binlog_mariadb: MariaDB) -> None:
    assert version_of_sql(binlog_mariadb, "tlsVersions=TLSv1.3") in ("", "TLSv1.3")


@pytest.mark.external
def test_a_server_without_an_allowed_version_is_not_used(tmp_path_factory: pytest.TempPathFactory) -> None:
    server = server_with("TLSv1.2", tmp_path_factory)
    try:
        for version_of in (version_of_sql, version_of_capture):
            with pytest.raises((ConnectionError, pymysql.OperationalError), match=r"allows only TLSv1\.3"):
                version_of(server, "enabledTLSProtocols=TLSv1.3")
    finally:
        server.stop()


@pytest.mark.parametrize(
    "parameters", ["tlsVersions=TLSv1.1", "tlsVersions=", "tlsVersions=TLSv1.2,TLS13", "tlsCiphersuites=TLS_AES"]
)
def test_a_limit_that_cannot_be_kept_is_rejected(parameters: str) -> None:
    with pytest.raises(ValueError, match=r"use TLSv1\.2, TLSv1\.3 or both|limit the cipher suites on the server"):
        parse_address(f"jdbc:mysql://db/shop?{parameters}")
