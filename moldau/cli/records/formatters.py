r"""Formats the output of `consume`, as JSON or by the format string of -f.

Each batch is flushed, so that new records appear immediately. A format string has these fields:

    %t topic      %p partition   %o offset      %T timestamp in ms   %h headers as k=v,k=v
    %k key        %v value       %K key length  %V value length      %% a percent sign
    \n \t \r \0 \\ \xHH          the usual escapes

A null key or value prints as nothing; its length is -1.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Callable, Sequence
from typing import Any, BinaryIO, Protocol

import msgspec

from moldau.client.consumer.headers import headers_of
from moldau.serialization.wire_format import KEY_HEADER, VALUE_HEADER


class JsonText(bytes):
    """A key or value that is JSON. It is embedded in a record's JSON form, not quoted as a string."""


class TranscodedJson(JsonText):
    """JSON decoded from Avro or Protobuf. A schema id in a header describes the original bytes, not this text."""


class UndecodedBytes(bytes):
    """A key or value that is Base64 in a record's JSON form even if it is valid UTF-8."""


class ConsumedMessage(Protocol):
    """The methods of confluent-kafka's Message that are used here."""

    def topic(self) -> str | None: ...
    def partition(self) -> int | None: ...
    def offset(self) -> int | None: ...
    def timestamp(self) -> tuple[int, int]: ...
    def key(self) -> Any: ...
    def value(self) -> Any: ...
    def headers(self) -> Any: ...


RecordFormatter = Callable[[Any], bytes]

_TOKEN = re.compile(r"\\x.{0,2}|[%\\].?|.", re.DOTALL)  # an escape, a field or a character
_ESCAPES = {r"\n": b"\n", r"\t": b"\t", r"\r": b"\r", r"\0": b"\0", "\\\\": b"\\", "%%": b"%"}


def compile_format(text: str) -> RecordFormatter:
    """Return a function that formats a record as bytes. Raise ValueError for an invalid format string."""
    parts: list[bytes | RecordFormatter] = []
    for piece in map(_piece, _TOKEN.findall(text)):
        if isinstance(piece, bytes) and parts and isinstance(parts[-1], bytes):
            parts[-1] += piece
        else:
            parts.append(piece)
    return _joined(parts)


def as_json(message: ConsumedMessage) -> dict[str, Any]:
    """Return a record as a JSON object. Bytes that are not UTF-8 go into `key_base64` or `value_base64`."""
    shown: dict[str, Any] = {
        "topic": message.topic(),
        "partition": message.partition(),
        "offset": message.offset(),
        "timestamp": message.timestamp()[1],
    }
    key = message.key()
    content = message.value()
    _put(shown, "key", key)
    _put(shown, "value", content)
    headers = []
    for name, value in headers_of(message):
        if name in (KEY_HEADER, VALUE_HEADER) and isinstance(key if name == KEY_HEADER else content, TranscodedJson):
            continue  # this schema id describes the original encoding, so a copy must not inherit it
        header: dict[str, Any] = {"key": name}
        _put(header, "value", value)
        headers.append(header)
    shown["headers"] = headers
    return shown


def _piece(token: str) -> bytes | RecordFormatter:
    """Compile one token of a format string.

    Literal text becomes bytes. A field becomes a function that formats this field of a record.
    """
    lead = token[0]
    code = token[1:]
    if lead not in "%\\":
        return token.encode()
    if not code:
        raise ValueError(f"a lone {lead} at the end of the format")
    if token in _ESCAPES:
        return _ESCAPES[token]
    if lead == "%" and code in _FIELDS:
        return _FIELDS[code]
    if re.fullmatch(r"\\x[0-9a-fA-F]{2}", token):
        return bytes.fromhex(code[1:])
    raise ValueError(f"{token} is not a valid {'field' if lead == '%' else 'escape'} in a format")


def _joined(parts: list[bytes | RecordFormatter]) -> RecordFormatter:
    """Combine literal bytes and field formatters into one function that formats a record."""
    if len(parts) == 2 and parts[0] is _FIELDS["v"] and isinstance(parts[1], bytes):
        # A fast path for the default format %v\n, which saves one call for each record.
        end = parts[1]
        return lambda message: (message.value() or b"") + end
    return lambda message: b"".join([part if isinstance(part, bytes) else part(message) for part in parts])


def _headers(message: ConsumedMessage) -> bytes:
    return b",".join(name.encode() + b"=" + (value or b"") for name, value in headers_of(message))


def _length(content: bytes | None) -> bytes:
    return b"-1" if content is None else b"%d" % len(content)


_FIELDS: dict[str, RecordFormatter] = {
    "t": lambda message: message.topic().encode(),
    "p": lambda message: b"%d" % message.partition(),
    "o": lambda message: b"%d" % message.offset(),
    "T": lambda message: b"%d" % message.timestamp()[1],
    "k": lambda message: message.key() or b"",
    "v": lambda message: message.value() or b"",
    "h": _headers,
    "K": lambda message: _length(message.key()),
    "V": lambda message: _length(message.value()),
}


def _put(target: dict[str, Any], name: str, content: bytes | None) -> None:
    """Store a key or value in a JSON object, as embedded JSON, as text, or in Base64 under NAME_base64."""
    if isinstance(content, JsonText):
        target[name] = msgspec.Raw(content)
        return
    if isinstance(content, UndecodedBytes):
        target[f"{name}_base64"] = b64encode(content).decode()
        return
    try:
        target[name] = None if content is None else content.decode()
    except UnicodeDecodeError:
        target[f"{name}_base64"] = b64encode(content or b"").decode()


class FormatSink:
    """Writes records by a format string. Raises ValueError if `form` is invalid."""

    def __init__(self, out: BinaryIO, form: str) -> None:
        self._out = out
        self._show = compile_format(form)

    def write(self, batch: Sequence[Any]) -> None:
        self._out.write(b"".join(map(self._show, batch)))
        self._out.flush()

    def close(self) -> None:
        self._out.flush()


class JsonSink:
    """Writes records as one JSON object per line, or as one JSON array."""

    def __init__(self, out: BinaryIO, *, as_list: bool) -> None:
        self._out = out
        self._encode = msgspec.json.Encoder().encode
        self._as_list = as_list
        self._empty = True

    def write(self, batch: Sequence[Any]) -> None:
        lines = [self._encode(as_json(message)) for message in batch]
        if self._as_list:
            self._out.write((b"[\n" if self._empty else b",\n") + b",\n".join(lines))
        else:
            self._out.write(b"\n".join(lines) + b"\n")
        self._empty = False
        self._out.flush()

    def close(self) -> None:
        if self._as_list:
            self._out.write(b"[]\n" if self._empty else b"\n]\n")
        self._out.flush()
