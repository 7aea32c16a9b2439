"""Turns lines into record values: the common fields, the caller's own, then the parser's."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from moldau.connect.parsing.parsed_line import LineParser, ParsedLine, value_of


class ValueParser:
    """A line parser and its counters. `own` are the caller's fields, such as {"file": path}."""

    needs_header = False  # whether each file needs its own parser, from `with_header`

    def __init__(self, parse: LineParser | None, counts: Counter[str]) -> None:
        self._parse = parse
        self._counts = counts

    def with_header(self, line: str) -> ValueParser:
        """The parser for a file that begins with `line`. The caller does not pass that line on as a record."""
        del line
        return self

    def parse(self, text: str) -> ParsedLine | None:
        """Parse the first line, and add the others to its message. None, and counted, if it has another format."""
        if self._parse is None:
            return ParsedLine(None, None, text, {})
        first, _, more = text.partition("\n")
        found = self._parse(first)
        if found is None:
            self._counts["unparsed_lines"] += 1
        elif more:
            return found._replace(message=f"{found.message}\n{more}")
        return found

    def value(
        self, text: str, own: Mapping[str, Any], read_ms: int, time_ms: int | None = None, severity: str | None = None
    ) -> dict[str, Any]:
        """One value. `time_ms` and `severity` come from the line's envelope, and apply if the line has none."""
        return value_of(self.parse(text) or ParsedLine(None, None, text, {}), own, read_ms, time_ms, severity)

    def values(self, texts: Sequence[str], own: Mapping[str, Any], read_ms: int) -> list[dict[str, Any]]:
        """One value for each text."""
        return [self.value(text, own, read_ms) for text in texts]

    def encoded(self, texts: Sequence[str], own: Mapping[str, Any], read_ms: int) -> list[bytes]:
        """`values` as JSON. For some formats this is several times as fast, most of all with `Texts`."""
        return list(map(msgspec.json.encode, self.values(texts, own, read_ms)))
