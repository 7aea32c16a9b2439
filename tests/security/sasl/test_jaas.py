"""JAAS configurations: what Kafka's settings hold, and what is refused without quoting a secret."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ConfigError
from moldau.security.sasl.jaas import jaas_options, parse_jaas, plain_users

PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule"


def test_users_and_passwords_are_read_from_the_options() -> None:
    text = f'{PLAIN} required username="admin" user_alice="a;=\\"b" user_bob=\'c d\';'
    assert plain_users(text) == {"alice": 'a;="b', "bob": "c d"}


@pytest.mark.parametrize(
    ("written", "value"),
    [
        (r"a\tb\n\"\'\\", "a\tb\n\"'\\"),
        (r"\101\7x\400\8\q", "A\ax 08q"),
        ("/* no */ // comment", "/* no */ // comment"),
        (";", ";"),
        ("=", "="),
        ("", ""),
    ],
)
def test_quoted_values_are_unescaped_as_in_java(written: str, value: str) -> None:
    """As a StreamTokenizer reads them."""
    assert plain_users(f'{PLAIN} required user_a="{written}" user_b="b";') == {"a": value, "b": "b"}


def test_comments_are_skipped() -> None:
    text = f"""// user_a="old";
        {PLAIN} /* one; or
        two */ required user_a=x// user_a="y;
        user_b="b" /**/;  // the end"""
    assert plain_users(text) == {"a": "x", "b": "b"}


def test_jaas_options_are_parsed_without_a_full_section() -> None:
    assert jaas_options('X username="u" password=p') == {"username": "u", "password": "p"}
    with pytest.raises(ConfigError, match="not closed"):
        jaas_options('username="u')


def test_an_entry_may_span_several_lines() -> None:
    assert parse_jaas(f"{PLAIN} required\n  user_a=b\n;").options == {"user_a": "b"}


@pytest.mark.parametrize(
    "text",
    [
        "",
        ";",
        PLAIN,
        f"{PLAIN} required",
        f"{PLAIN} required user_a=hidden",
        f"{PLAIN} user_a=hidden;",
        f'{PLAIN} required user_a="hidden;',
        f"{PLAIN} required user_a hidden;",
        f"{PLAIN} perhaps user_a=hidden;",
        f"{PLAIN} required user_a=hidden; {PLAIN} required ;",
        "org.apache.kafka.common.security.scram.ScramLoginModule required user_a=hidden;",
    ],
)
def test_a_malformed_entry_is_rejected_without_showing_its_secret(text: str) -> None:
    with pytest.raises(ConfigError) as caught:
        plain_users(text)
    assert "hidden" not in str(caught.value)
