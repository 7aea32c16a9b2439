r"""The output of `consume`: the format strings of -f, and JSON. Each batch is flushed, so that a tail is live.

    %t topic      %p partition   %o offset      %T timestamp in ms   %h headers as k=v,k=v
    %k key        %v value       %K key length  %V value length      %% a percent sign
    \n \t \r \0 \\ \xHH          the usual escapes

A null key or value prints as nothing; its length is -1.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Sequence
from contextlib import suppress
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

_ESCAPES = {"n": b"\n", "t": b"\t", "r": b"\r", "0": b"\0", "\\": b"\\"}


def compile_format(text: str) -> RecordFormatter:
    """A function that formats a record as bytes. Raises ValueError for an invalid format string."""
    parts: list[bytes | RecordFormatter] = []
    for piece in _pieces(text):
        if isinstance(piece, bytes) and parts and isinstance(parts[-1], bytes):
            parts[-1] += piece
        else:
            parts.append(piece)
    return _joined(parts)


def as_json(message: ConsumedMessage) -> dict[str, Any]:
    """One record as an object. Bytes that are not UTF-8 come as `key_base64`, `value_base64`."""
    shown: dict[str, Any] = {
        "topic": message.topic(),
        "partition": message.partition(),
        "offset": message.offset(),
        "timestamp": message.timestamp()[1],
    }
    key, content = message.key(), message.value()
    _put(shown, "key", key)
    _put(shown, "value", content)
    headers = []
    for name, value in headers_of(message):
        if name in (KEY_HEADER, VALUE_HEADER) and isinstance(key if name == KEY_HEADER else content, TranscodedJson):
            continue  # like an id before the data, it is part of the encoding; a copy must not inherit it
        header: dict[str, Any] = {"key": name}
        _put(header, "value", value)
        headers.append(header)
    shown["headers"] = headers
    return shown


def _pieces(text: str) -> list[bytes | RecordFormatter]:
    pieces: list[bytes | RecordFormatter] = []
    position = 0
    while position < len(text):
        character = text[position]
        position += 1
        if character not in "%\\":
            pieces.append(character.encode())
            continue
        if position == len(text):
            raise ValueError(f"a lone {character} at the end of the format")
        code = text[position]
        position += 1
        if character == "%":
            pieces.append(_field(code))
        elif code == "x":
            pieces.append(_hex(text[position : position + 2]))
            position += 2
        elif code in _ESCAPES:
            pieces.append(_ESCAPES[code])
        else:
            raise ValueError(f"\\{code} is not a valid escape in a format")
    return pieces


def _field(code: str) -> bytes | RecordFormatter:
    if code == "%":
        return b"%"
    if code not in _FIELDS:
        raise ValueError(f"%{code} is not a valid field in a format")
    return _FIELDS[code]


def _hex(digits: str) -> bytes:
    if len(digits) == 2:
        with suppress(ValueError):
            return bytes.fromhex(digits)
    raise ValueError(f"\\x{digits} is not a valid escape in a format")


def _joined(parts: list[bytes | RecordFormatter]) -> RecordFormatter:
    if len(parts) == 2 and parts[0] is _value and isinstance(parts[1], bytes):
        # The common %v\n: one call less for each record.
        end = parts[1]
        return lambda message: (message.value() or b"") + end
    return lambda message: b"".join([part if isinstance(part, bytes) else part(message) for part in parts])


def _key(message: ConsumedMessage) -> bytes:
    key: bytes = message.key() or b""
    return key


def _value(message: ConsumedMessage) -> bytes:
    value: bytes = message.value() or b""
    return value


def _headers(message: ConsumedMessage) -> bytes:
    return b",".join(name.encode() + b"=" + (value or b"") for name, value in headers_of(message))


def _length(content: bytes | None) -> bytes:
    return b"-1" if content is None else b"%d" % len(content)


_FIELDS: dict[str, RecordFormatter] = {
    "t": lambda message: message.topic().encode(),
    "p": lambda message: b"%d" % message.partition(),
    "o": lambda message: b"%d" % message.offset(),
    "T": lambda message: b"%d" % message.timestamp()[1],
    "k": _key,
    "v": _value,
    "h": _headers,
    "K": lambda message: _length(message.key()),
    "V": lambda message: _length(message.value()),
}


def _put(target: dict[str, Any], name: str, content: bytes | None) -> None:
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
