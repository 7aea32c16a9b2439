"""Addresses of databases: all of what they say is used, or refused by name."""

from __future__ import annotations

import pytest

from moldau.connect import Secret
from moldau.connect.sql.address import PostgreSQLAddress, SQLiteAddress, parse_address


def parameters(url: str, **login: object) -> dict[str, str]:
    address = parse_address(url, **login)  # type: ignore[arg-type]
    assert isinstance(address, PostgreSQLAddress)
    return dict(address.parameters)


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("jdbc:postgresql://db:5433/shop", {"host": "db", "port": "5433", "dbname": "shop"}),
        ("jdbc:postgresql://a,b:5433/", {"host": "a,b", "port": "5432,5433"}),
        ("jdbc:postgresql://[::1]:5433/shop", {"host": "::1", "port": "5433", "dbname": "shop"}),
        ("jdbc:postgresql:my%20shop", {"dbname": "my shop"}),
        (
            "postgres://ann:p%40ss%2Fw@db/shop",
            {"user": "ann", "password": "p@ss/w", "host": "db", "port": "5432", "dbname": "shop"},
        ),
        ("postgresql:///shop?host=/run/pg", {"dbname": "shop", "host": "/run/pg"}),
        (
            "jdbc:postgresql:x?currentSchema=my shop&ApplicationName=moldau&reWriteBatchedInserts=true",
            {"dbname": "x", "options": "-c search_path=my\\ shop", "application_name": "moldau"},
        ),
    ],
)
def test_postgresql_urls_become_connection_parameters(url: str, expected: dict[str, str]) -> None:
    assert parameters(url) == expected


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("ssl=true", {"sslmode": "verify-full"}),
        ("ssl", {"sslmode": "verify-full"}),
        ("ssl=true&sslfactory=org.postgresql.ssl.NonValidatingFactory", {"sslmode": "require"}),
        ("ssl=true&sslmode=require", {"sslmode": "require"}),
        ("ssl=false", {}),
        ("sslmode=verify-ca&sslrootcert=/ca.pem", {"sslmode": "verify-ca", "sslrootcert": "/ca.pem"}),
        ("sslcert=/c&sslkey=/k&sslpassword=p", {"sslcert": "/c", "sslkey": "/k", "sslpassword": "p"}),
    ],
)
def test_jdbc_tls_options_map_to_libpq_parameters(query: str, expected: dict[str, str]) -> None:
    assert parameters(f"jdbc:postgresql:shop?{query}") == {"dbname": "shop", **expected}


@pytest.mark.parametrize(
    ("url", "named"),
    [
        ("jdbc:postgresql://db/shop?sslhostnameverifier=Mine", "sslhostnameverifier"),
        ("jdbc:postgresql://db/shop?ssl=perhaps", "ssl=perhaps"),
        ("jdbc:postgresql://db/shop?sslfactory=org.example.Mine", "sslfactory"),
        ("jdbc:postgresql://db/shop?sslmode=require&sslmode=disable", "sslmode is given twice"),
        ("postgresql://db/shop?sslMode=require", "sslMode"),
        ("jdbc:sqlite:/a.db?journal_mode=WAL", "journal_mode"),
        ("jdbc:sqlite::memory:", "memory"),
        ("sqlite:a.db", "sqlite:///relative/path"),
        ("jdbc:sqlserver://db:1433;databaseName=shop", r"pip install pymssql.*mssql\+pymssql://"),
        ("jdbc:oracle:thin:@db:1521/shop", "pip install oracledb"),
        ("jdbc:h2:mem:shop", "install its SQLAlchemy dialect"),
        ("nosuch://db/shop", "no SQLAlchemy dialect for nosuch"),
        ("postgresql+asyncpg://db/shop", "is for asyncio"),
        ("shop", "expected a URL"),
    ],
)
def test_an_unsupported_url_is_rejected_with_a_reason(url: str, named: str) -> None:
    with pytest.raises(ValueError, match=named):
        parse_address(url)


def test_a_password_that_breaks_the_address_is_not_repeated() -> None:
    with pytest.raises(ValueError, match="%3A") as caught:
        parse_address("postgresql://ann:secret@extra:tail@db:x:5/shop")
    assert "secret" not in str(caught.value)


def test_a_login_is_in_one_place() -> None:
    assert parameters("jdbc:postgresql:x", user="ann", password=Secret("p w")) == {
        "dbname": "x",
        "user": "ann",
        "password": "p w",
    }
    with pytest.raises(ValueError, match=r"the user is in both the URL and connection\.user"):
        parse_address("jdbc:postgresql:x?user=bob", "ann")
    with pytest.raises(ValueError, match="SQLite has no users"):
        parse_address("jdbc:sqlite:/a.db", "ann")


def test_sqlite_urls_become_file_paths() -> None:
    assert parse_address("jdbc:sqlite:/var/my shop%20.db") == SQLiteAddress("/var/my shop%20.db")
    assert parse_address("sqlite:////var/my%20shop.db") == SQLiteAddress("/var/my shop.db")
    assert parse_address("sqlite:///shop.db") == SQLiteAddress("shop.db")


def test_a_misspelled_password_is_not_shown() -> None:
    with pytest.raises(ValueError, match=r"^the parameter sslPassword is not supported$"):
        parse_address("jdbc:postgresql://db.example/shop?sslPassword=sesame")


@pytest.mark.parametrize("query", ["currentSchema=a&options=-c jit=off", "options=-c jit=off&currentSchema=a"])
def test_the_current_schema_is_added_to_the_options_in_either_order(query: str) -> None:
    assert parameters(f"jdbc:postgresql:shop?{query}")["options"] == "-c jit=off -c search_path=a"
