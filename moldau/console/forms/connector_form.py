"""Converts between a connector's config and the fields of its form.

Secrets never reach the browser: their fields are empty, and an empty field keeps the stored value.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from moldau.client.connect_rest import SettingCheck
from moldau.client.connector_secrets import hide_value, is_secret_setting
from moldau.core.base import options
from moldau.core.base.properties import parse_properties

PREFIX = "set."
HIDDEN = "hidden"


@dataclass(frozen=True, slots=True)
class ConnectorField:
    """The form field for one connector setting.

    `is_set` says whether the connector has the setting. `value` is empty for a secret.
    """

    name: str
    value: str
    is_set: bool
    secret: bool
    check: SettingCheck | None

    @property
    def is_first(self) -> bool:
        """Whether the field is shown without expanding the form."""
        return self.is_set or bool(self.check and (self.check.required or self.check.errors))


def is_secret(name: str, value: str | None, check: SettingCheck | None = None) -> bool:
    """Return whether a connector setting's value must be hidden."""
    passwords = [name] if check and check.kind == "PASSWORD" else []
    if value is None:
        return bool(passwords) or is_secret_setting(name)
    return options.HIDDEN in hide_value(name, value, passwords)


def redacted_config(config: Mapping[str, str]) -> dict[str, str]:
    """Return a connector's config for display, with secrets hidden."""
    return {name: HIDDEN if is_secret(name, value) else value for name, value in sorted(config.items())}


def fields(
    config: Mapping[str, str], checks: Sequence[SettingCheck], before: Mapping[str, str]
) -> list[ConnectorField]:
    """Return a form field for each setting that is set or known, with the important fields first.

    `before` is the connector's current config.
    """
    known = {check.name: check for check in checks}
    form_fields = []
    for name in dict.fromkeys([*known, *sorted(config)]):
        check = known.get(name)
        value = config.get(name)
        secret = is_secret(name, value, check)
        is_set = name in (before if secret else config)
        form_fields.append(ConnectorField(name, "" if secret else value or "", is_set, secret, check))
    return sorted(form_fields, key=lambda field: (not field.is_first, not (field.check and field.check.required)))


def config_of(form: Mapping[str, str], before: Mapping[str, str]) -> dict[str, str]:
    """Build a connector's config from a submitted form. Raise ValueError if its extra properties are invalid.

    An empty field for a secret keeps the value from `before`, the connector's current config.
    """
    config = {}
    for field, text in form.items():
        if not field.startswith(PREFIX):
            continue
        name = field.removeprefix(PREFIX)
        value = text.strip()
        if not value and name in before and is_secret(name, before[name]):
            value = before[name]
        if value:
            config[name] = value
    config.update(parse_properties(form.get("more", "")))
    return config
