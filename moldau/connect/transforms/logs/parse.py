"""Implements `Parse`, which applies a log parser to a record's value or to one of its fields."""

from __future__ import annotations

import time
from functools import cached_property
from typing import Any

from moldau.connect.parsing.failures import raised_by_failure
from moldau.connect.parsing.parsed_line import LAST_MARK, ParsedLine, renamed
from moldau.connect.parsing.settings import ParserSettings
from moldau.connect.parsing.severity import PLAIN, SEVERITIES, stated_severity
from moldau.connect.parsing.values import ValueParser
from moldau.connect.settings import BadSettings, Setting
from moldau.connect.transforms.base import NamedField, Record, Transform, TransformFailed
from moldau.connect.transforms.data import parsed
from moldau.connect.transforms.schemas import SchemaFitter


class Parse(ParserSettings, Transform):
    """Turns a text into fields."""

    field = Setting(
        "field",
        str,
        "message",
        doc="The field with the text; `a.b` may be nested. A value that is text or bytes counts as `message`.",
    )
    target = Setting("target.field", str, None, doc="The field for the result. By default it is merged into the value.")
    on_failure = Setting(
        "on.failure",
        str,
        "keep",
        allowed=("keep", "drop", "reject"),
        doc="What happens to a record whose field is missing or not parsed. After `reject`, `errors.tolerance` "
        "applies.",
    )
    parses = True

    def prepare(self) -> None:
        problems = self.parser_problems()
        if self.parser is None:
            problems["parser"] = "missing required setting. It names the format of the text, such as json or auto."
        problems |= {name: "must not be empty" for name in ("field", "target.field") if self.settings[name] == ""}
        if problems:
            raise BadSettings(problems)
        self._schemas = SchemaFitter()
        self._field, self._target = self.field, self.target
        self.parsed_fields = [self._field]
        self.named_fields = [NamedField(self._field, is_nested=True)]

    @cached_property
    def _parser(self) -> ValueParser:
        """The parser for the configured log format.

        It depends on the transforms after this one. They are not known when `prepare` runs, so the parser is created on
        first use.
        """
        return self.value_parser(self.counts)

    def apply(self, record: Record) -> Record | None:
        """Parse the configured field and add the result to the value. If that fails, apply `on.failure`."""
        if record.value is None:
            return record
        value = parsed(record.value)
        if isinstance(value, str | bytes):
            value = {"message": _text(value)}
        text = _text(_at(value, self._field))
        if text is None:
            self.counts["missing_fields"] += 1
        self._parser.repeated_hours.line = {"key": record.key}, record.timestamp or time.time_ns() // 1_000_000, None
        if text is None or (line := self._parser.parse(text)) is None:
            why = "is missing, or is not text" if text is None else f"does not have the format of parser={self.parser}"
            if self.on_failure == "reject":
                raise TransformFailed(f"the field {self._field} {why}; with on.failure=keep such records pass")
            return record if self.on_failure == "keep" else None
        if self._target is None:
            record.value = _merged(value, line, text, self._field)
        else:
            record.value = value | {self._target: _merged({"message": text}, line, text, "message")}
        if record.value_schema is not None:
            record.value_schema = self._schemas.fit(record.value_schema, record.value)
        return record


def _merged(value: dict[str, Any], line: ParsedLine, text: str, field: str) -> dict[str, Any]:
    """Merge the result of parsing `text` into a copy of `value`.

    A time or severity in the text replaces the existing one. `message` is replaced only if it is the field that was
    parsed. Any other parsed field gets an underscore added to its name if `value` already uses that name.
    """
    merged = dict(value)
    fields = line.fields
    if line.timestamp is not None:
        merged["timestamp"] = line.timestamp
        merged.pop("timestamp_missing", None)
    severity = line.severity or stated_severity(line.message.encode(errors="replace"))
    if severity != PLAIN or "severity" not in merged:
        merged["severity"] = severity
    if not line.is_severity_final and merged["severity"] in SEVERITIES:
        joined = line.joined if line.severity else None
        merged["severity"] = raised_by_failure(merged["severity"], line.message, value | fields, joined)
    if field == "message":
        merged["message"] = text if LAST_MARK in value else line.message
    elif line.message != text:
        fields = renamed(fields, ("message",)) | {"message": line.message}
    return merged | renamed(fields, {"timestamp", *merged})


def _at(value: Any, path: str) -> Any:
    """Return the field at a dotted path, or None. For `a.b`, a field named "a.b" wins over `b` inside `a`."""
    while isinstance(value, dict):
        if path in value:
            return value[path]
        name, _, path = path.partition(".")
        value = value.get(name)
    return None


def _text(data: Any) -> str | None:
    if isinstance(data, bytes):
        return data.decode(errors="backslashreplace")
    return data if isinstance(data, str) else None
