"""Builds the names of tables and schemas, and matches names against lists of regular expressions."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from moldau.core.base.java_regex import compile_java

# Matches the commas that separate patterns. It skips an escaped comma, and the comma in a quantifier like {1,3}.
_SEPARATOR = re.compile(r"(?<!\\),(?![0-9]*\})")
_PLAIN_NAME = re.compile(r"[\w-]+(\\?\.[\w-]+)*")


class TableId(NamedTuple):
    """A table's qualified name. `namespace` is the schema in PostgreSQL, and the database in MySQL."""

    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.namespace}.{self.name}"


class Patterns:
    """A comma-separated list of regular expressions. Each must match a whole name, ignoring case."""

    def __init__(self, listed: str | Iterable[str] | None) -> None:
        """Compile the patterns. Raise ValueError if a pattern is invalid."""
        parts = _SEPARATOR.split(listed) if isinstance(listed, str) else listed or ()
        sources = filter(None, map(str.strip, parts))
        self._patterns = {source: compile_java(source, ignore_case=True, unicode=True) for source in sources}

    def __bool__(self) -> bool:
        return bool(self._patterns)

    def match(self, name: str) -> bool:
        return any(pattern.fullmatch(name) for pattern in self._patterns.values())

    def spells_out(self, name: str) -> bool:
        """Return whether a pattern matches a dotted name, and ends with the name's last part as literal text.

        For the name "shop.orders", that is true of the pattern ".*orders", but not of "shop.*".
        """
        last = name.rpartition(".")[2].lower()
        return any(
            pattern.fullmatch(name) and source.removesuffix(r"\E").lower().endswith(last)
            for source, pattern in self._patterns.items()
        )


class Selection(NamedTuple):
    """An include list and an exclude list. Without either, every name is selected."""

    include: Patterns
    exclude: Patterns

    def match(self, name: str) -> bool:
        return self.include.match(name) if self.include else not self.exclude.match(name)


def plain_names(listed: str | None) -> list[list[str]]:
    """Return the literal names in a comma-separated list, and skip the patterns. Each name is split at its dots."""
    names = filter(_PLAIN_NAME.fullmatch, map(str.strip, (listed or "").split(",")))
    return [name.replace("\\", "").split(".") for name in names]


def in_sequence(steps: Mapping[str, str | None], spare: str) -> Iterator[tuple[str, str | None]]:
    """Turn simultaneous column renames and drops into steps that can be applied one after another.

    No step renames a column to a name that is still in use. If columns swap their names, one of them temporarily gets
    the name `spare`.
    """
    waiting = dict(steps)
    while waiting:
        old = next((old for old, new in waiting.items() if new not in waiting), None)
        if old is None:
            old = next(iter(waiting))
            waiting[spare] = waiting.pop(old)
            yield old, spare
        else:
            yield old, waiting.pop(old)


def adjusted(name: str, mode: str, *, is_field: bool = False) -> str:
    """Make a schema's or field's name valid for Avro, in the adjustment mode "none", "avro" or "avro_unicode"."""
    if mode == "none":
        return name
    if is_field and mode == "avro" and name[:1].isdigit():
        name = f"_{name}"
    parts = [name] if is_field else name.split(".")
    if mode == "avro":
        return ".".join(re.sub(r"^[0-9]|[^a-zA-Z0-9_]", "_", part) for part in parts)
    return ".".join(re.sub(r"^[0-9]|[^a-zA-Z0-9]", _escaped, part) for part in parts)


def _escaped(match: re.Match[str]) -> str:
    """Escape the matched character as `_uXXXX`, once for each of its UTF-16 code units."""
    units = match[0].encode("utf-16-be").hex()
    return "".join(f"_u{units[at : at + 4]}" for at in range(0, len(units), 4))
