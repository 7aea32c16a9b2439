"""Secrets in connector configurations are hidden, and come back only where they were."""

from __future__ import annotations

import random
from urllib.parse import quote

import pytest

from moldau.client.connector_secrets import hide_secrets, hide_value, restore_secrets, secret_values

JAAS = 'org.apache.kafka.common.security.plain.PlainLoginModule required username="u" password="SECRET";'
STORED = {
    "connector.class": "JdbcSink",
    "topics": "a",
    "connection.url": "postgresql://db/shop",
    "connection.password": "pencil",
    "value.converter.schema.registry.url": "https://u:eraser@registry",
}
EMBEDDED = [
    "postgresql://user:SECRET@db:5432/shop?application_name=me@example.com",
    "postgresql://:SECRET@db/shop",
    "postgresql://me@server:SECRET@db/shop",
    "https://$ConnectionString:SECRET@hub",
    "postgresql://${env:USER}:SECRET@db/shop",
    "jdbc:postgresql://db/shop?user=u&password=SECRET&ssl=true",
    "jdbc:postgresql://db/shop?sslpassword=SECRET",
    "jdbc:sqlserver://db;user=u;password=SECRET;encrypt=true",
    "jdbc:oracle:thin:scott/SECRET@db:1521/shop",
    "https://u:SECRET@one:8081,https://u:SECRET@two:8081",
    "https://SECRET@git.example/repository",
    "https://api.example/v1?access_token=SECRET&page=1",
    "host=db password=SECRET dbname=shop",
    '{"user": "u", "password": "SECRET"}',
    "Accept: text/plain,Authorization: Bearer SECRET",
]


@pytest.mark.parametrize(
    "name",
    [
        "connection.password",
        "producer.override.sasl.jaas.config",
        "value.converter.basic.auth.user.info",
        "value.converter.bearer.auth.token",
        "aws.secret.access.key",
        "apiKey",
        "db.pwd",
        "license.key",
        "consumer.override.ssl.key.pem",
        "consumer.override.sasl.oauthbearer.client.secret",
    ],
)
def test_secret_settings_are_hidden_unless_they_are_references(name: str) -> None:
    assert hide_value(name, JAAS) == "[hidden]"
    assert [hide_value(name, each) for each in ("", "${env:A}", "x${env:A}")] == ["", "${env:A}", "[hidden]"]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("value.converter.basic.auth.credentials.source", "USER_INFO"),
        ("value.converter.bearer.auth.token.endpoint.url", "https://login.example/token"),
        ("key.converter", "StringConverter"),
        ("partition.key", "id"),
        ("topics", "tokens,passwords"),
        ("connection.url", "postgresql://[::1]:5432/shop?user=me@example.com"),
        ("connection.url", "postgresql://me@db:5432/shop?user=me@example.com&sslkey=/run/client.key"),
        ("connection.url", "postgresql://u:${file:/run/db.properties:password}@db/shop"),
        ("connection.url", "postgresql://${file:/run/db.properties:user}@db/shop?password=${env:A}"),
        ("query", "SELECT * FROM sessions WHERE token = 'a'"),
    ],
)
def test_values_that_are_not_secret_stay_visible(name: str, value: str) -> None:
    assert hide_value(name, value) == value


@pytest.mark.parametrize("template", EMBEDDED)
def test_a_password_inside_a_value_is_hidden_and_restored(template: str) -> None:
    chance = random.Random(template)
    shown = template.replace("SECRET", "[hidden]")
    assert hide_value("url", shown) == shown
    for _ in range(50):
        password = "".join(chance.choices("abAB09 :@/?&;=#%$\"'ü", k=chance.randint(1, 12)))
        config = {"url": template.replace("SECRET", quote(password, safe=""))}
        assert hide_secrets(config) == {"url": shown}
        assert password in secret_values(config)
        assert restore_secrets({"url": shown}, config) == (config, {})


@pytest.mark.parametrize("password", ["a@b", "a/b", "a?b", "a#b", "a:b", "a b", "a@b/c", "1234"])
def test_an_unescaped_password_in_a_url_is_hidden(password: str) -> None:
    assert hide_value("url", f"postgresql://u:{password}@db/shop") == "postgresql://u:[hidden]@db/shop"


@pytest.mark.parametrize(
    ("change", "rejected"),
    [
        ({"topics": "b", "batch.size": "5"}, []),
        ({"connection.url": "postgresql://other/shop"}, ["connection.password"]),
        ({"target": "other.example:5432"}, ["connection.password"]),
        ({"connection.sslmode": "disable"}, ["connection.password"]),
        ({"connection.url": "postgresql://other/shop", "connection.password": "new"}, []),
        ({"value.converter.schema.registry.url": "https://u:[hidden]@other"}, ["value.converter.schema.registry.url"]),
        ({"value.converter.schema.registry.url": "https://other"}, []),
        ({"connector.class": "mine:Sink"}, ["connection.password", "value.converter.schema.registry.url"]),
        ({"other.password": "[hidden]"}, ["other.password"]),
    ],
)
def test_a_stored_secret_goes_to_no_other_address(change: dict[str, str], rejected: list[str]) -> None:
    restored, problems = restore_secrets({**hide_secrets(STORED), **change}, STORED)
    assert list(problems) == rejected
    assert rejected or restored == {**STORED, **change}
    assert all("[hidden]" in restored[name] for name in rejected)
