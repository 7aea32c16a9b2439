"""Lists the settings that a PostgreSQL client can show and set, and checks their values."""

from __future__ import annotations

import re
import zoneinfo
from functools import cache

from moldau.sql.postgres.protocol.errors import PostgresError, SqlState

_DURATION = r"(\d{1,10}(?:\.\d{1,9})?) ?(ms|s|min|h|d)?"
_UNITS_S = {"ms": 0.001, "s": 1, "min": 60, "h": 3600, "d": 86_400}
# Each setting has a default, and a pattern for the values that a client may set.
_CHANGEABLE = {
    "application_name": ("", ".{0,1000}"),
    "client_min_messages": ("notice", r"debug\d?|log|notice|warning|error"),
    # Moldau's own SQL needs NULL last in ascending order, so DuckDB's other orders are not offered.
    "default_null_order": ("nulls_last", "nulls_last|postgres|nulls_last_on_asc_first_on_desc"),
    "integer_division": ("off", "on|off|true|false|1|0"),
    "moldau.dialect": ("duckdb", "duckdb|postgres"),
    "search_path": ("public", ".{0,1000}"),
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
    "jit": ("off", ".*"),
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
    *("application_name", "client_encoding", "DateStyle", "default_transaction_read_only", "integer_datetimes"),
    *("IntervalStyle", "server_encoding", "server_version", "standard_conforming_strings", "TimeZone"),
)


def checked_value(name: str, value: str) -> str:
    """Return the value that a setting has after `SET name = value`. Raise PostgresError if that is not supported."""
    if name not in _SETTINGS:
        raise PostgresError(SqlState.UNKNOWN_SETTING, f'unrecognized configuration parameter "{name}"; see SHOW ALL')
    default, pattern = _SETTINGS[name]
    if value != default and not re.fullmatch(pattern, value, re.IGNORECASE):
        raise PostgresError(SqlState.INVALID_SETTING, f"{name} cannot be set to '{value}'; its default is '{default}'")
    if value == default or name in _FIXED:
        return default
    if name == "integer_division":
        return "on" if value.lower() in ("on", "true", "1") else "off"
    if name == "moldau.dialect":
        return value.lower()
    return _time_zone(value) if name == "timezone" else value


def duration_s(value: str) -> float:
    """Convert a valid duration, such as "5min", to seconds. A number without a unit means milliseconds."""
    [(number, unit)] = re.findall(_DURATION, value.lower())
    return float(number) * _UNITS_S[unit or "ms"]


def _time_zone(value: str) -> str:
    """Return the IANA name of a time zone. An offset of whole hours, such as GMT-02:00, counts westward as in POSIX."""
    offset = re.fullmatch(r"(?i)(?:GMT|UTC|(?=.*:))([+-])(\d\d?)(?::00)?", value)
    if zone := _time_zones().get(f"etc/gmt{offset[1]}{int(offset[2])}" if offset else value.lower()):
        return zone
    raise PostgresError(
        SqlState.INVALID_SETTING, f"the time zone '{value}' is unknown; use a name like 'Europe/Prague'"
    )


@cache
def _time_zones() -> dict[str, str]:
    return {name.lower(): name for name in zoneinfo.available_timezones() - {"localtime", "Factory"}}
