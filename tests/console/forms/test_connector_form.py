"""Settings of connectors in a form, without their secrets."""

from __future__ import annotations

import pytest

from moldau.client.connect_rest import SettingCheck
from moldau.console.forms.connector_form import config_of, fields, is_secret, redacted_config


@pytest.mark.parametrize(
    ("name", "value", "secret"),
    [
        ("connection.password", "x", True),
        ("connection.password", "${env:PASSWORD}", False),
        ("aws.secret.access.key", "x", True),
        ("connection.url", "postgresql://u:x@host/db", True),
        ("connection.url", "postgresql://host/db", False),
        ("sasl.jaas.config", "x", True),
        ("topics", "tokens", False),
    ],
)
def test_secret_settings_are_recognized_and_hidden(name: str, value: str, secret: bool) -> None:
    assert is_secret(name, value) is secret
    assert redacted_config({name: value}) == {name: "hidden" if secret else value}


def test_required_and_set_fields_come_first() -> None:
    checks = [
        SettingCheck("poll.ms", None, (), default="100"),
        SettingCheck("url", None, ("it is missing",), required=True),
        SettingCheck("pass", "x", (), kind="PASSWORD"),
    ]
    found = fields({"pass": "x", "other": "1"}, checks, {"pass": "x"})
    assert [(field.name, field.value, field.is_first) for field in found] == [
        ("url", "", True),
        ("pass", "", True),
        ("other", "1", True),
        ("poll.ms", "", False),
    ]


def test_a_form_becomes_settings_and_keeps_the_stored_password() -> None:
    form = {"csrf": "x", "set.a": " 1 ", "set.b": "", "set.password": "", "more": "c=3\n# no\n"}
    assert config_of(form, {"password": "old", "b": "2"}) == {"a": "1", "password": "old", "c": "3"}
