"""Reads the duration and the statement from a message of PostgreSQL's server log."""

from __future__ import annotations

import re
from typing import Any

_QUERY = re.compile(
    r"(?:00000: )?(?:duration: (?P<duration>[0-9]{1,15}\.[0-9]{3}) ms *+)?"
    r"(?:(?:statement|(?:parse|bind|execute) [^:\n]{1,200}+): (?P<statement>.*))?",
    re.DOTALL,
)


def query_fields(message: str) -> dict[str, Any]:
    """Return the fields `duration_ms` and `statement` from a PostgreSQL LOG message, where present."""
    query = _QUERY.match(message)
    assert query is not None  # all parts are optional
    fields = {"duration_ms": query["duration"] and float(query["duration"]), "statement": query["statement"]}
    return {name: value for name, value in fields.items() if value is not None}


def query_fields_of_line(line: str) -> dict[str, Any]:
    """Return `duration_ms` and `statement` from a line of PostgreSQL's text log, with any `log_line_prefix`."""
    prefix, _, message = line.partition(":  ")
    if prefix.endswith("STATEMENT"):
        return {"statement": message}
    return query_fields(message) if prefix.endswith("LOG") else {}
