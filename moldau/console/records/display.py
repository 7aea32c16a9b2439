"""Decodes and masks records. Pages, searches and exports see only the result, never the unmasked bytes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from moldau.console.records.masking import FieldMask, TopicMask, mask_fields
from moldau.core.protocol.batch import Record
from moldau.serialization.schemas import exact_json
from moldau.serialization.schemas.exact_json import OPAQUE_BYTES, UNKNOWN_FIELDS

Headers = Iterable[tuple[str, bytes | None]]

# Decodes by a registry schema to (value, kind, schema id, problem); None if the data has no schema.
Decode = Callable[[bytes, Headers, bool], tuple[Any, str, str, str] | None]

NUMBERS_FROM = frozenset(b"{[0123456789-tfn")
CONTROLS = bytes(set(range(0x20)) - set(b"\t\n\r"))
CONTROLS_SHARE = 10  # data with more than one control character per this many bytes is binary
UNDECODED = "Hidden: some fields of this topic are masked, and this cannot be decoded."
_OPAQUE = (("**", OPAQUE_BYTES), ("**", UNKNOWN_FIELDS))  # undecoded data may contain a masked field


class DisplayContent(NamedTuple):
    """A key, value or header. `kind`: null, text, json, bytes, masked, or a schema's (avro, protobuf, json schema).

    `value` is what filters see: a string or a JSON value. `raw` is None if anything is masked.
    """

    kind: str
    value: Any
    text: str
    raw: bytes | None
    schema: str = ""
    problem: str = ""

    @property
    def structured(self) -> bool:
        return isinstance(self.value, dict | list)

    def texts(self) -> Iterable[str]:
        """The strings that a search matches: the displayed text, and what JSON escapes or hex digits would hide."""
        yield self.text
        if self.kind == "bytes" and self.raw is not None:
            yield self.raw.decode(errors="replace")
        elif self.structured and "\\" in self.text:
            waiting = [self.value]
            while waiting:
                each = waiting.pop()
                if isinstance(each, str):
                    yield each
                elif isinstance(each, dict):
                    waiting += [*each, *each.values()]
                elif isinstance(each, list):
                    waiting += each


class DisplayRecord(NamedTuple):
    """A decoded and masked record. A `masked` one cannot be resent."""

    topic: str
    partition: int
    offset: int
    timestamp: int
    key: DisplayContent
    value: DisplayContent
    headers: Sequence[tuple[str, DisplayContent]]
    size: int
    masked: bool

    def texts(self) -> Iterable[str]:
        """The strings that a search matches."""
        yield from self.key.texts()
        yield from self.value.texts()
        for name, content in self.headers:
            yield name
            yield from content.texts()


NULL = DisplayContent("null", None, "", None)


class DisplayDecoder:
    """Decodes and masks the records of one topic."""

    def __init__(self, topic: str, mask: TopicMask, decode: Decode | None = None) -> None:
        self._topic = topic
        self._mask = mask
        self._decode = decode

    def shown(self, partition: int, record: Record) -> DisplayRecord:
        mask = self._mask
        pairs = [(name, None if value is None else bytes(value)) for name, value in record.headers]
        key = self._content(record.key, pairs, mask.key, is_key=True)
        value = self._content(record.value, pairs, mask.value, is_key=False)
        headers = [(name, self._header(name, content)) for name, content in pairs]
        size = len(record.key or b"") + len(record.value or b"")
        masked = any(each.kind != "null" and each.raw is None for each in (key, value, *(one for _, one in headers)))
        return DisplayRecord(self._topic, partition, record.offset, record.timestamp, key, value, headers, size, masked)

    def _header(self, name: str, value: bytes | None) -> DisplayContent:
        instead = self._mask.headers.get(name.lower()) if self._mask.headers else None
        if value is None:
            return NULL
        return plain(value) if instead is None else DisplayContent("masked", instead, instead, None)

    def _content(self, data: Any, headers: Headers, parts: Sequence[FieldMask], *, is_key: bool) -> DisplayContent:
        if data is None:
            return NULL
        data = bytes(data)
        for part in parts:
            if part.whole:
                return DisplayContent("masked", part.text, part.text, None)
        found = self._decoded(data, headers, is_key) or plain(data)
        if not parts:
            return found
        if not found.structured or found.problem:
            return DisplayContent("masked", None, UNDECODED, None)
        try:
            value = found.value
            for part in parts:
                opaque = _OPAQUE if found.kind == "protobuf" else ()
                value = mask_fields(value, (*part.fields, *opaque), part.text)
        except RecursionError:
            return DisplayContent("masked", None, UNDECODED, None)
        return DisplayContent(found.kind, value, json_text(value), None, found.schema)

    def _decoded(self, data: bytes, headers: Headers, is_key: bool) -> DisplayContent | None:
        known = None if self._decode is None else self._decode(data, headers, is_key)
        if known is None:
            return None
        value, kind, schema, problem = known
        if problem:
            return plain(data)._replace(schema=schema, problem=problem)
        return DisplayContent(kind.lower() or "json", value, json_text(value), data, schema)


def plain(data: bytes) -> DisplayContent:
    """Interpret data without a schema: as JSON, text, or hexadecimal bytes."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return DisplayContent("bytes", data.hex(), data.hex(" "), data)
    start = data[:1000]
    if (len(start) - len(start.translate(None, CONTROLS))) * CONTROLS_SHARE > len(start):
        return DisplayContent("bytes", text, data.hex(" "), data)
    start = data.lstrip()[:1]
    if start and start[0] in NUMBERS_FROM:
        try:
            value = exact_json.loads(data)
            return DisplayContent("json" if isinstance(value, dict | list) else "text", value, text, data)
        except (msgspec.DecodeError, RecursionError, ValueError):
            pass
    return DisplayContent("text", text, text, data)


def json_text(value: Any) -> str:
    """A value as JSON; a string unchanged."""
    if isinstance(value, str):
        return value
    try:
        return exact_json.dumps(value).decode()
    except (TypeError, ValueError, OverflowError, RecursionError):
        return str(value)


def pretty(content: DisplayContent) -> str:
    """The content's text, indented if it is JSON."""
    if not content.structured:
        return content.text
    try:
        return msgspec.json.format(content.text, indent=2)
    except (msgspec.DecodeError, RecursionError, ValueError):
        return content.text


def as_object(record: DisplayRecord, *, raw: bool = False) -> Mapping[str, Any]:
    """The record in the format of `moldau consume --output ndjson`, without masked data.

    With `raw`, keys and values keep their bytes even if a schema decodes them.
    """
    shown: dict[str, Any] = {
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "timestamp": record.timestamp,
    }
    _put(shown, "key", record.key, raw=raw)
    _put(shown, "value", record.value, raw=raw)
    shown["headers"] = []
    for name, content in record.headers:
        header: dict[str, Any] = {"key": name}
        _put(header, "value", content)
        shown["headers"].append(header)
    return shown


def _put(target: dict[str, Any], name: str, content: DisplayContent, *, raw: bool = False) -> None:
    """Add the decoded form of masked or schema-decoded content, otherwise the exact bytes."""
    if content.kind == "null":
        target[name] = None
    elif content.raw is None or (content.schema and not content.problem and not raw):
        target[name] = content.value if content.structured else content.text
    else:
        try:
            target[name] = content.raw.decode()
        except UnicodeDecodeError:
            target[f"{name}_base64"] = content.raw
