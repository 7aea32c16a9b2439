"""Keeps an attribute of an OTLP log record apart from the fields that mean other parts of it.

The source writes an attribute under its own name, so `resource.type` may be the record's or the resource's. It lists
the record's in one more field, which the sink reads.
"""

from __future__ import annotations

from typing import Any

RECORD_ATTRIBUTES = "otlp_attributes"
PRECISE_TIME = "time_unix_nano"  # only if it is finer than `timestamp`
BODY_FORMAT = "otlp_body"  # "json" if `message` is the JSON of a body that is no text
_PARTS = {"severity_number", "severity_text", "event_name", "trace_id", "span_id", "trace_flags"}
_PARTS |= {RECORD_ATTRIBUTES, PRECISE_TIME, BODY_FORMAT}


def is_ambiguous(name: str) -> bool:
    """Return whether a field with this name would be taken for something else than an attribute of the record."""
    return name.startswith(("resource.", "scope.")) or name.rstrip("_") in _PARTS


def take_record_attributes(fields: dict[str, Any]) -> dict[str, Any]:
    """Remove the list and the fields that it names. Return those under their names as attributes."""
    listed = fields.get(RECORD_ATTRIBUTES)
    if type(listed) is not list or not all(type(name) is str for name in listed):
        return {}
    del fields[RECORD_ATTRIBUTES]
    names = set(listed)
    # The source adds an underscore if the name is taken.
    places = {name: f"{name}_" if f"{name}_" in fields and f"{name}_" not in names else name for name in listed}
    return {name: fields.pop(place) for name, place in places.items() if place in fields}
