"""Reads a session's `search_path`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping


def named_schemas(path: str) -> list[str]:
    """Return the names in a search path, in lower case."""
    return [name.strip("\"'") for name in re.split(r"\s*,\s*", path.strip().lower())]


def current_schemas(settings: Mapping[str, str], existing: Iterable[str]) -> list[str]:
    """Return the existing schemas on the search path, or `public` if there are none.

    The duckdb dialect ignores the path.
    """
    if settings.get("moldau.dialect") != "postgres":
        return ["public"]
    schemas = {schema.lower(): schema for schema in (*existing, "public")}
    names = dict.fromkeys(named_schemas(settings.get("search_path", "")))
    return [schemas[name] for name in names if name in schemas] or ["public"]
