"""Parser for Java properties files, the format of Kafka's configs.

# comment            a line that starts with # or ! is ignored
key=value            the first unescaped =, : or white space ends the key
long = one \\         a line that ends in an odd number of backslashes continues on the next
       two           (without its leading white space)
a\\ b\\u003dc = 1      escapes: \\t \\n \\r \\f \\uXXXX; any other escaped character is itself
"""

from __future__ import annotations

import codecs
from collections.abc import Iterator

from moldau.core.base.text import TextDecodeError, decode_text

_ESCAPES = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}
_BLANK = " \t\f"


def decode_properties(content: bytes, name: str) -> str:
    """Decode like any text file, with Java's Latin-1 as the fallback for invalid UTF-8.

    `name` appears in the error. Raises TextDecodeError.
    """
    try:
        return decode_text(content, name)
    except TextDecodeError:
        if b"\0" in content or content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            raise
        return content.decode("latin-1")


def parse_properties(text: str) -> dict[str, str]:
    """The key-value pairs; the last of a repeated key wins. Raises ValueError for a malformed \\u escape."""
    pairs: dict[str, str] = {}
    for line in _logical_lines(text):
        end = _key_end(line)
        rest = line[end:].lstrip(_BLANK)
        if rest[:1] in ("=", ":"):
            rest = rest[1:].lstrip(_BLANK)
        pairs[_unescape(line[:end])] = _unescape(rest)
    return pairs


def _logical_lines(text: str) -> Iterator[str]:
    """Lines with continuations joined, without comments and blank lines."""
    pending: str | None = None
    for raw in text.replace("\r\n", "\n").replace("\r", "\n").split("\n"):
        line = raw.lstrip(_BLANK)
        if pending is None and (not line or line[0] in "#!"):
            continue
        line = (pending or "") + line
        backslashes = len(line) - len(line.rstrip("\\"))
        if backslashes % 2:
            pending = line[:-1]
            continue
        pending = None
        yield line
    if pending is not None:
        yield pending


def _key_end(line: str) -> int:
    position = 0
    while position < len(line):
        character = line[position]
        if character == "\\":
            position += 2
            continue
        if character in "=:" or character in _BLANK:
            return position
        position += 1
    return len(line)


def _unescape(text: str) -> str:
    if "\\" not in text:
        return text
    parts: list[str] = []
    position = 0
    while position < len(text):
        character = text[position]
        position += 1
        if character != "\\" or position == len(text):
            parts.append(character)
            continue
        escaped = text[position]
        position += 1
        if escaped == "u":
            digits = text[position : position + 4]
            if len(digits) < 4 or any(digit not in "0123456789abcdefABCDEF" for digit in digits):
                raise ValueError(f"broken escape \\u{digits}")
            parts.append(chr(int(digits, 16)))
            position += 4
        else:
            parts.append(_ESCAPES.get(escaped, escaped))
    return "".join(parts)
