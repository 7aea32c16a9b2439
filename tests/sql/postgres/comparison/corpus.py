"""Reads the written queries in this folder's SQL files."""

from __future__ import annotations

import re
from pathlib import Path


def queries_of(name: str) -> list[str]:
    """Return the queries of the file NAME.sql. Each ends with a semicolon at the end of a line."""
    text = re.sub(r"(?m)^--.*", "", Path(__file__).with_name(f"{name}.sql").read_text())
    return [query.strip() for query in text.split(";\n") if query.strip()]
