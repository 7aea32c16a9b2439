"""Validates and describes a tenant's settings. Shared topics are validated in `shares`."""

from __future__ import annotations

import re
from collections.abc import Mapping

from moldau.core.base.options import LONG_MAX
from moldau.core.metadata.configs.config_records import topic_options
from moldau.core.metadata.configs.config_view import ConfigEntry, ConfigSource, ConfigType
from moldau.core.metadata.topics.tenant_policy import REPLICATION_FACTOR
from moldau.security.tenants.settings import (
    ADMINS,
    DELETING,
    EXTERNAL_LOGINS,
    ID,
    LIMITS,
    SCHEMAS_ID,
    SHARE,
    SUSPENDED,
    TOPIC_MAX,
    TOPIC_MIN,
)

_NUMBER = re.compile(r"-?[0-9]{1,19}", re.ASCII)
_PRINCIPAL = re.compile(r"(User|Group):\S(.*\S)?")
_RATES = ("max.produce.bytes.per.second", "max.fetch.bytes.per.second", "max.request.percentage")


def settings_problem(settings: Mapping[str, str], before: Mapping[str, str]) -> str | None:
    """Return why a tenant's settings are invalid, or None if they are valid.

    `before` holds the stored settings. Unchanged values are not validated, because a later release may have written
    values that this release does not know.
    """
    for key, value in settings.items():
        problem = None if before.get(key) == value else _problem(key, value)
        if problem is not None:
            return problem
    if settings.get(DELETING) == "true" and settings.get(SUSPENDED) != "true":
        return f"A tenant with {DELETING}=true must be suspended."
    for key, lowest in settings.items():
        other = TOPIC_MAX + key.removeprefix(TOPIC_MIN)
        if key.startswith(TOPIC_MIN) and other in settings and int(lowest) > int(settings[other]):
            return f"{key} ({lowest}) is greater than {other} ({settings[other]})."
    return None


def _problem(key: str, value: str) -> str | None:
    """Return why one tenant setting is unknown or has an invalid value, or None."""
    if key == ID or key.startswith(SHARE):
        return None
    if key in (SUSPENDED, DELETING, EXTERNAL_LOGINS):
        return None if value in ("true", "false") else _invalid(key, value, "true or false")
    if key == SCHEMAS_ID:
        return None if re.fullmatch(r"[\w-]{22}", value, re.ASCII) else _invalid(key, value, "a tenant's id")
    if key == ADMINS:
        bad = [line for line in value.split("\n") if value and not _PRINCIPAL.fullmatch(line)]
        return _invalid(key, bad[0], "a principal such as User:alice or Group:ops on each line") if bad else None
    if key in LIMITS:
        return _number_problem(key, value, 1 if key in _RATES else 0)
    if key.startswith((TOPIC_MIN, TOPIC_MAX)):
        setting = key[len(TOPIC_MIN) :]
        option = topic_options().get(setting)
        if setting == REPLICATION_FACTOR:
            return _number_problem(key, value, 1)
        if option is None or option.type is not int:
            return f"{key}: {setting} is not a topic config with a whole number as its value."
        return _number_problem(key, value, 0)
    known = ", ".join(
        [SUSPENDED, ADMINS, EXTERNAL_LOGINS, *LIMITS, f"{TOPIC_MIN}KEY", f"{TOPIC_MAX}KEY", f"{SHARE}NAME"]
    )
    return f"Unknown tenant setting: {key}. The settings are {known}."


def _number_problem(key: str, value: str, lowest: int) -> str | None:
    if _NUMBER.fullmatch(value) and lowest <= int(value) <= LONG_MAX:
        return None
    return _invalid(key, value, f"a whole number from {lowest} to {LONG_MAX}; delete the setting for no limit")


def _invalid(key: str, value: str, expected: str) -> str:
    return f"Invalid value '{value}' for tenant setting {key}: expected {expected}."


def tenant_entries(settings: Mapping[str, str]) -> list[ConfigEntry]:
    """Return the DescribeConfigs entries of a tenant's settings, sorted by name."""
    return [
        ConfigEntry(key, value, ConfigSource.DYNAMIC_DEFAULT, key == ID, ConfigType.STRING, [], "")
        for key, value in sorted(settings.items())
    ]
