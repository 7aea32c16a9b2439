"""Lists the settings that a PostgreSQL client can show and set, and checks their values."""

from __future__ import annotations

import re
import zoneinfo
from collections.abc import Mapping
from functools import cache

from moldau.sql.postgres.protocol.errors import PostgresError, SqlState

BOOLEANS = dict.fromkeys(("on", "true", "yes", "1"), True) | dict.fromkeys(("off", "false", "no", "0"), False)
# An application may invent settings whose names have a dot, such as `app.tenant`.
_CUSTOM_NAME = re.compile(r"(?!moldau\.)\w{1,63}(\.\w{1,63}){1,3}")
_CUSTOM_SETTINGS_MAX = 100
_DURATION = r"(\d{1,10}(?:\.\d{1,9})?) ?(ms|s|min|h|d)?"
_UNITS_S = {"ms": 0.001, "s": 1, "min": 60, "h": 3600, "d": 86_400}
# Each setting has a default, and a pattern for the values that a client may set.
_CHANGEABLE = {
    "application_name": ("", ".{0,1000}"),
    "client_min_messages": ("notice", r"debug\d?|log|info|notice|warning|error"),
    # Moldau's own SQL needs NULL last in ascending order, so DuckDB's other orders are not offered.
    "default_null_order": ("nulls_last", "nulls_last|postgres|nulls_last_on_asc_first_on_desc"),
    "integer_division": ("off", "on|off|true|false|1|0"),
    "moldau.dialect": ("duckdb", "duckdb|postgres"),
    "search_path": ("public", ".{0,1000}"),
    "role": ("none", ".*"),
    "session_authorization": ("", ".*"),
    "statement_timeout": ("0", _DURATION),
    "timezone": ("UTC", ".+"),
}
# These settings keep their defaults. SET accepts the listed values, because drivers send them and no result changes.
_FIXED = {
    "bytea_output": ("hex", "hex"),
    "client_encoding": ("UTF8", "'?(utf-?8|unicode|sql_ascii)'?"),
    "datestyle": ("ISO, MDY", "iso(, ?(mdy|ymd))?"),
    "default_table_access_method": ("heap", "heap"),
    "extra_float_digits": ("1", "[123]"),
    "integer_datetimes": ("on", "on"),
    "intervalstyle": ("postgres", "postgres"),
    "max_identifier_length": ("255", "255"),
    "max_index_keys": ("32", "32"),
    "server_encoding": ("UTF8", "utf8"),
    "server_version": ("16.0", "16.0"),
    "server_version_num": ("160000", "160000"),
    "standard_conforming_strings": ("on", "on"),
    "in_hot_standby": ("off", "off"),
    "is_superuser": ("off", "off"),
    "jit": ("off", ".*"),
    "max_parallel_workers_per_gather": ("2", r"\d+"),
    "plan_cache_mode": ("auto", "auto|force_custom_plan|force_generic_plan"),
    "work_mem": ("4MB", r"\d+ ?([kmgt]?b)?"),
    "xmloption": ("content", "content"),
    **dict.fromkeys(("check_function_bodies", "escape_string_warning", "row_security"), ("on", ".*")),
    **dict.fromkeys(("enable_seqscan", "geqo", "synchronize_seqscans", "synchronous_commit"), ("on", ".*")),
    **dict.fromkeys(("transaction_deferrable", "default_transaction_deferrable"), ("off", ".*")),
    **dict.fromkeys(("idle_session_timeout", "transaction_timeout"), ("0", "0")),
    **dict.fromkeys(("lock_timeout", "idle_in_transaction_session_timeout"), ("0", _DURATION)),
    **dict.fromkeys(("transaction_isolation", "default_transaction_isolation"), ("read committed", "read committed")),
    **dict.fromkeys(("transaction_read_only", "default_transaction_read_only"), ("on", ".*")),
}
_SETTINGS = _CHANGEABLE | _FIXED
DEFAULTS = {name: default for name, (default, _) in _SETTINGS.items()}
# With these defaults, integers are divided and NULL is sorted as in PostgreSQL.
POSTGRES_DEFAULTS = DEFAULTS | {"integer_division": "on", "default_null_order": "postgres"}
# The server sends these settings after the login, and whenever they change. Clients expect exactly these spellings.
REPORTED = (
    "application_name",
    "client_encoding",
    "DateStyle",
    "default_transaction_read_only",
    "in_hot_standby",
    "integer_datetimes",
    "IntervalStyle",
    "is_superuser",
    "server_encoding",
    "server_version",
    "session_authorization",
    "standard_conforming_strings",
    "TimeZone",
)


def checked_value(name: str, value: str, current: Mapping[str, str]) -> str:
    """Return the value that a setting has after `SET name = value`, in a session with the `current` settings.

    Raise PostgresError if the setting or the value is not supported.
    """
    if name not in _SETTINGS and not _CUSTOM_NAME.fullmatch(name):
        raise PostgresError(SqlState.UNKNOWN_SETTING, f'unrecognized configuration parameter "{name}"; see SHOW ALL')
    if name not in current and len(current) >= len(_SETTINGS) + _CUSTOM_SETTINGS_MAX:
        raise PostgresError(
            SqlState.LIMIT_EXCEEDED, f"a session can add {_CUSTOM_SETTINGS_MAX} settings; run RESET ALL"
        )
    default, pattern = _SETTINGS.get(name, ("", "(?s).{0,1000}"))
    if value != default and not re.fullmatch(pattern, value, re.IGNORECASE):
        raise PostgresError(SqlState.INVALID_SETTING, f"{name} cannot be set to '{value}'; its default is '{default}'")
    if name in _FIXED or (value == default and name != "session_authorization"):
        return default
    if name == "integer_division":
        return "on" if value.lower() in ("on", "true", "1") else "off"
    if name == "moldau.dialect":
        return value.lower()
    if name in ("role", "session_authorization") and value != current["session_authorization"]:
        raise PostgresError(SqlState.NOT_AUTHORIZED, f'permission denied to act as "{value}"; log in as that user')
    return _time_zone(value) if name == "timezone" else value


def duration_s(value: str) -> float:
    """Convert a valid duration, such as "5min", to seconds. A number without a unit means milliseconds."""
    [(number, unit)] = re.findall(_DURATION, value.lower())
    return float(number) * _UNITS_S[unit or "ms"]


def _time_zone(value: str) -> str:
    """Return the IANA name of a time zone.

    An offset of whole hours, such as GMT-02:00, counts westward as in POSIX. A plain number of hours counts eastward.
    """
    if re.fullmatch(r"[+-]?\d\d?", value):
        value = f"GMT{-int(value):+}"
    offset = re.fullmatch(r"(?i)(?:GMT|UTC|(?=.*:))([+-])(\d\d?)(?::00)?", value)
    if zone := _time_zones().get(f"etc/gmt{offset[1]}{int(offset[2])}" if offset else value.lower()):
        return zone
    raise PostgresError(
        SqlState.INVALID_SETTING, f"the time zone '{value}' is unknown; use a name like 'Europe/Prague'"
    )


@cache
def _time_zones() -> dict[str, str]:
    return {name.lower(): name for name in zoneinfo.available_timezones() - {"localtime", "Factory"}}
