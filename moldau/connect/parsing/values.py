"""A parsed value has `timestamp`, `severity` and `message`, then the source's own fields, and then the parser's.

- A line without a time gets the time of its container runtime or syslog header. Without those, it gets the time of
  reading and `timestamp_missing: true`. Other records do not have that field.
- `severity` is the line's log level, or `error` for a crash or a status of 500. Words such as "failed" are ignored.
- The further lines of a multiline record are appended to `message`.
- Colour codes are removed, except in CSV and with a `log_format`.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import filterfalse
from typing import Any

import msgspec

from moldau.connect.parsing.access_batches import AccessBatches
from moldau.connect.parsing.csv_lines import CsvFormat
from moldau.connect.parsing.json_lines import json_object
from moldau.connect.parsing.parsed_line import LineParser, ParsedLine, value_of
from moldau.connect.parsing.repeated_hours import RepeatedHours
from moldau.connect.patterns import PatternTimeout
from moldau.core.base.log_limiter import LogLimiter

logger = logging.getLogger("moldau.connect")

_SMALLEST_BATCH = 8  # for fewer lines, the fast path costs more than it saves
_SKIPPED_BATCHES = 20  # after the fast path found no line of its format
_ENCODER = msgspec.json.Encoder()


class ValueParser:
    """A line parser and its counters, for one thread. `own` are the caller's fields, such as {"file": path}."""

    needs_header = False  # whether each file needs its own parser, from `CsvValueParser.with_header`

    def __init__(
        self,
        parse: LineParser | None,
        counts: Counter[str],
        *,
        spans_lines: bool = False,
        takes_record: Callable[[str], bool] = lambda _: False,
        batches: AccessBatches | None = None,
    ) -> None:
        """`spans_lines`: whether a text is parsed as a whole if its first line has another format.

        `takes_record`: whether `parse` itself deals with a text of several lines, given the first of them.
        """
        self.repeated_hours = RepeatedHours()  # to be replaced by those of the times that `parse` reads
        self._parse = parse
        self._counts = counts
        self._spans_lines = spans_lines
        self._takes_record = takes_record
        self._batches = batches
        self._batches_to_skip = 0
        self._warnings = LogLimiter(logger)

    def without_blanks(self, texts: Sequence[str]) -> Sequence[str]:
        """The texts of a file that become records. In a log, a blank line is a line like any other."""
        return texts

    def parse(self, text: str) -> ParsedLine | None:
        """Parse the first line, and add the others to its message. None, and counted, if it has another format."""
        if self._parse is None:
            return ParsedLine(None, None, text, {})
        first, line_feed, more = text.partition("\n")
        if line_feed and self._takes_record(first):
            first, more = text, ""
        try:
            found = self._parse(first)
            if more and found is not None:
                return found._replace(message=f"{found.message}\n{more}", is_severity_final=False)
            if more and self._spans_lines:
                found = self._parse(text)
        except PatternTimeout as error:
            found = None
            self._counts["pattern_timeouts"] += 1
            self._warnings.warn("A line is not parsed: %s. The counter pattern_timeouts has further ones.", error)
        if found is None:
            self._counts["unparsed_lines"] += 1
        return found

    def value(
        self, text: str, own: Mapping[str, Any], read_ms: int, time_ms: int | None = None, severity: str | None = None
    ) -> dict[str, Any]:
        """One value. `time_ms` and `severity` come from the line's envelope, and apply if the line has none."""
        self.repeated_hours.line = own, read_ms, time_ms
        return value_of(self.parse(text) or ParsedLine(None, None, text, {}), own, read_ms, time_ms, severity)

    def values(self, texts: Sequence[str], own: Mapping[str, Any], read_ms: int) -> list[dict[str, Any]]:
        """One value for each text."""
        return self._all(texts, own, _as_dicts, lambda text: self.value(text, own, read_ms))

    def encoded(self, texts: Sequence[str], own: Mapping[str, Any], read_ms: int) -> list[bytes]:
        """`values` as JSON, which for access logs is faster than `values` itself."""
        return self._all(texts, own, _as_json, lambda text: _ENCODER.encode(self.value(text, own, read_ms)))

    def _all(
        self,
        texts: Sequence[str],
        own: Mapping[str, Any],
        of_structs: Callable[[Iterable[Any]], list[Any]],
        of_text: Callable[[str], Any],
    ) -> list[Any]:
        if self._batches is not None and len(texts) >= _SMALLEST_BATCH:
            if self._batches_to_skip:
                self._batches_to_skip -= 1
            else:
                values, others = self._batches.convert(texts, own, of_structs)
                for index in others:
                    values.insert(index, of_text(texts[index]))
                self._batches_to_skip = _SKIPPED_BATCHES if len(others) == len(texts) else 0
                return values
        return list(map(of_text, texts))


class DataParser(ValueParser):
    """For formats whose lines are data: `fields` reads them, and blank lines are no records."""

    def __init__(
        self,
        parse: LineParser,
        fields: Callable[[str], dict[str, Any] | None],
        is_blank: Callable[[str], bool],
        counts: Counter[str],
    ) -> None:
        super().__init__(parse, counts, spans_lines=True)
        self._fields = fields
        self._is_blank = is_blank

    def without_blanks(self, texts: Sequence[str]) -> Sequence[str]:
        kept = [text.rstrip("\n") for text in filterfalse(self._is_blank, texts)]
        if len(kept) < len(texts):
            self._counts["blank_lines"] += len(texts) - len(kept)
        return kept

    def data(self, text: str) -> dict[str, Any] | None:
        """The fields of a row or an object, and no others. None, and counted, for any other text."""
        fields = self._fields(text)
        if fields is None:
            self._counts["unparsed_lines"] += 1
        return fields


class JsonValueParser(DataParser):
    """The parser of JSON lines."""

    def __init__(self, parse: LineParser, counts: Counter[str]) -> None:
        super().__init__(parse, json_object, lambda text: not text or text.isspace(), counts)


class CsvValueParser(DataParser):
    """The parser of CSV, for a file that begins with `first_lines`, or for the columns of the settings."""

    def __init__(self, form: CsvFormat, counts: Counter[str], first_lines: Sequence[str] = ()) -> None:
        self.needs_header = form.has_header
        self.table = table = form.table(first_lines)
        self._form = form
        super().__init__(table.parse, table.fields, table.dialect.is_blank, counts)

    def without_blanks(self, texts: Sequence[str]) -> Sequence[str]:
        """Also without the header, which is repeated in files that were concatenated."""
        texts, header = super().without_blanks(texts), self.table.header
        forms = {header.text, f"\ufeff{header.text}"}
        if len(header.cells) < 2 or forms.isdisjoint(texts):  # a single name may also be a value
            return texts
        kept = [text for text in texts if text not in forms]
        if not self._counts["repeated_headers"]:
            logger.info(
                "A line that repeats its file's header is skipped. The counter repeated_headers has further ones."
            )
        self._counts["repeated_headers"] += len(texts) - len(kept)
        return kept

    def with_header(self, *first_lines: str) -> CsvValueParser:
        """The parser for a file that begins with these lines. The caller does not pass its header on as a record."""
        parser = CsvValueParser(self._form, self._counts, first_lines)
        parser.repeated_hours = self.repeated_hours
        return parser


def _as_dicts(structs: Iterable[Any]) -> list[Any]:
    return list(map(msgspec.to_builtins, structs))


def _as_json(structs: Iterable[Any]) -> list[Any]:
    # msgspec 0.22 never releases the iterator of anything but a list, and this one holds the fields of all lines.
    return _ENCODER.encode_lines(list(structs)).split(b"\n")[:-1]
