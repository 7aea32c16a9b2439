r"""Each journal entry becomes a value with `timestamp`, `severity` and `message`.

- `host`, `unit`, `app` and `pid` are `_HOSTNAME`, `_SYSTEMD_UNIT`, `SYSLOG_IDENTIFIER` and `_PID`. All other fields
  keep their names. `node` is the setting of that name, or else the host.
- Bytes that are not UTF-8 are escaped, as in `\xff`. A repeated field is a list.
- `truncated_fields` names the fields that were truncated, and has `...` if some were dropped. The counter is
  `truncated_entries`.
- In an entry of many megabytes, such as a core dump, each field above 4 kB is null.

Implementation:
From a journal entry, as `journalctl -o json` prints it, to a record's value.

There a field is a string, a list of bytes if it is not printable text, a list of these if it is repeated, or null if it
is too large.
"""

from __future__ import annotations

from typing import Any

from moldau.connect.files.oversized import size_of
from moldau.connect.parsing.parsed_line import LAST_MARK, renamed
from moldau.connect.parsing.severity import severity_of_priority
from moldau.connect.parsing.values import ValueParser

_RENAMED = {"host": "_HOSTNAME", "unit": "_SYSTEMD_UNIT", "app": "SYSLOG_IDENTIFIER", "pid": "_PID"}
_SEVERITIES = {str(priority): severity_of_priority(priority) for priority in range(8)}
_KEPT = ("timestamp", "severity", "message", "node", *_RENAMED)
_SHORT = 256  # a field of at most this many bytes is not worth shortening
_MAX_NAMES = 20


def entry_value(entry: dict[str, Any], node: str | None, parser: ValueParser, now_ms: int) -> dict[str, Any]:
    """The value, in which `truncated_fields` names those that journalctl has left out."""
    # Names with two underscores are the entry's address in the journal, not its data.
    fields = {name: each if type(each) is str else _text(each) for name, each in entry.items() if name[:2] != "__"}
    missing = [name for name, each in fields.items() if each is None or (type(each) is list and None in each)]
    own: dict[str, Any] = {name: _first(fields.pop(field, None)) for name, field in _RENAMED.items()}
    own = {"node": node or own["host"], **own}
    message = fields.pop("MESSAGE", None) or ""
    if not isinstance(message, str):
        message = "\n".join(filter(None, message))
    time_ms = _time_ms(_first(fields.pop("_SOURCE_REALTIME_TIMESTAMP", None)))
    if time_ms is None:
        time_ms = _time_ms(entry.get("__REALTIME_TIMESTAMP"))
    severity = _SEVERITIES.get(_first(fields.get("PRIORITY")) or "")
    value = parser.value(message, own | fields, now_ms, time_ms, severity)
    if LAST_MARK in fields:
        value["message"] = message
    if "truncated_fields" in value:  # a parsed message has it
        value |= renamed({"truncated_fields": value["truncated_fields"]}, value)
        del value["truncated_fields"]
    if missing:
        value["truncated_fields"] = ["message" if name == "MESSAGE" else name for name in missing[:_MAX_NAMES]]
    return value


def shorten(value: dict[str, Any], most: int) -> None:
    """Make a value fit in `most` bytes: cut its largest fields, or drop fields if none is large."""
    names = value.setdefault("truncated_fields", [])
    sizes = {name: size_of(each) for name, each in value.items() if each is not names}
    while (excess := size_of(value) - most) > 0:
        name = max(sizes, key=sizes.__getitem__)
        if sizes[name] <= _SHORT:
            break
        each = value[name]
        kept = max(sizes[name] - excess - _SHORT, sizes[name] // 4) / sizes[name]
        value[name] = each[: int(len(each) * kept)] if isinstance(each, str | list) else None
        sizes[name] = size_of(value[name])
        if name not in names and len(names) < _MAX_NAMES:
            names.append(name)
    if excess > 0:
        excess += _SHORT
        for name in reversed(sizes):
            if excess > 0 and name not in _KEPT:
                excess -= sizes[name] + len(name)
                del value[name]
        names.append("...")


def _text(field: Any) -> Any:
    if not isinstance(field, list):
        return field
    if not field or isinstance(field[0], int):
        return bytes(field).decode(errors="backslashreplace")
    return list(map(_text, field))


def _first(field: Any) -> str | None:
    return field[0] if isinstance(field, list) else field  # type: ignore[no-any-return]


def _time_ms(microseconds: str | None) -> int | None:
    is_valid = microseconds is not None and len(microseconds) < 19 and microseconds.isdecimal()
    return int(microseconds or 0) // 1000 if is_valid else None
