"""JSON that a strict decoder rejects as a whole: finds the values in it, and repairs each by itself.

Only quotes, brackets and commas are examined, in one pass without recursion. This is the slow path of the listeners.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import msgspec

from moldau.connect.listeners.limits import JSON_STRING, Malformed

_STRUCTURE = re.compile(JSON_STRING + rb"|[\[\]{},]", re.DOTALL)
_TOKEN = re.compile(JSON_STRING + rb'|[\[\]{}]|[^\s"\[\]{},:]++', re.DOTALL)
_NAME = re.compile(rb"(%b)\s*:\s*" % JSON_STRING, re.DOTALL)
_SPACE = re.compile(rb"\s*")
_ESCAPE = re.compile(
    rb'(\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}|\\u(?![dD][89a-fA-F])[0-9a-fA-F]{4}|\\["\\/bfnrt])'
    rb"|[\\\x00-\x1f]"
)
_NUMBER = re.compile(rb"[-+]?(?:[0-9][0-9.eE+-]*|nan|inf|infinity)", re.IGNORECASE)
_OPENING, _CLOSING = b"[{", b"]}"
_COMMA = ord(",")


def values(text: bytes) -> Iterator[bytes]:
    """The objects and arrays that follow each other in the text. Raises Malformed, also for any other value."""
    depth, start = 0, 0
    for token in _STRUCTURE.finditer(text):
        first = text[token.start()]
        if not depth:
            if first not in _OPENING or not _SPACE.fullmatch(text, start, token.start()):
                raise Malformed("it has text outside of its objects and arrays")
            start = token.start()
        depth += (first in _OPENING) - (first in _CLOSING)
        if not depth:
            yield text[start : token.end()]
            start = token.end()
    if depth or text[start:].strip():
        raise Malformed("it ends within a value")


def elements(container: bytes) -> Iterator[bytes]:
    """What is between the commas of an array or an object whose brackets match."""
    depth, start = 0, 1
    for token in _STRUCTURE.finditer(container):
        first = container[token.start()]
        depth += (first in _OPENING) - (first in _CLOSING)
        if not depth or (depth == 1 and first == _COMMA):
            if element := container[start : token.start()].strip():
                yield element
            start = token.end()


def members(container: bytes) -> Iterator[tuple[bytes, bytes]]:
    """The names, without their quotes, and the values of an object whose brackets match. Raises Malformed."""
    for element in elements(container):
        if (name := _NAME.match(element)) is None:
            raise Malformed("it has an object with a value that has no name")
        yield name[1][1:-1], element[name.end() :]


def repaired(text: bytes, depth_max: int) -> bytes:
    r"""The same JSON, in which whatever a record cannot hold has become text.

    Half a surrogate pair, an unknown escape and a byte that is not UTF-8 are spelled out: `\ud83d`, `\q`, `\xff`. NaN,
    numbers that are out of range, and what is nested more than `depth_max` levels deep become strings.
    """
    result = bytearray()
    copied = depth = deep_start = 0

    def replace(start: int, end: int, new: bytes) -> None:
        nonlocal copied
        result.extend(text[copied:start] + new)
        copied = end

    for token in _TOKEN.finditer(text):
        first = text[token.start()]
        if first in _OPENING:
            depth += 1
            if depth == depth_max + 1:
                deep_start = token.start()
        elif first in _CLOSING:
            depth -= 1
            if depth == depth_max:
                replace(deep_start, token.end(), _quoted(text[deep_start : token.end()]))
        elif depth <= depth_max and not _is_valid(token[0]):
            replace(*token.span(), _repaired_scalar(token[0]))
    return bytes(result + text[copied:])


def _is_valid(scalar: bytes) -> bool:
    try:
        msgspec.json.decode(scalar)
    except ValueError:
        return False
    return True


def _repaired_scalar(scalar: bytes) -> bytes:
    if not scalar.startswith(b'"'):
        return _quoted(scalar) if _NUMBER.fullmatch(scalar) else scalar
    escaped = _ESCAPE.sub(lambda escape: escape[1] or _quoted(escape[0])[1:-1], scalar)
    # After this step each backslash is part of an escape, so those of the invalid bytes can be told apart.
    text = escaped.decode(errors="surrogateescape")
    return re.sub("[\udc80-\udcff]", lambda byte: rf"\\x{ord(byte[0]) & 0xFF:02x}", text).encode()


def _quoted(text: bytes) -> bytes:
    return msgspec.json.encode(text.decode(errors="backslashreplace"))
