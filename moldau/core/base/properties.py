"""Parser for Java properties files, the format of Kafka's configs.

# comment            a line that starts with # or ! is ignored
key=value            the first unescaped =, : or white space ends the key
long = one \\         a line that ends in an odd number of backslashes continues on the next
       two           (without its leading white space)
a\\ b\\u003dc = 1      escapes: \\t \\n \\r \\f \\uXXXX; any other escaped character is itself
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator

from moldau.core.base.text import TextDecodeError, decode_text

_ESCAPES = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}
_BLANK = " \t\f"
_ESCAPE = re.compile(r"\\(u.{0,4}|.)")
_PAIR = re.compile(rf"(?P<key>(?:\\.?|[^\\=:{_BLANK}])*)[{_BLANK}]*[=:]?[{_BLANK}]*(?P<value>.*)")


def decode_properties(content: bytes, name: str) -> str:
    """Decode a properties file, falling back to Java's Latin-1 if it is not valid UTF-8.

    Raise TextDecodeError, which mentions `name`, if the content is not text.
    """
    try:
        return decode_text(content, name)
    except TextDecodeError:
        if b"\0" in content or content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            raise
        return content.decode("latin-1")


def parse_properties(text: str) -> dict[str, str]:
    """Parse Java properties. The last value of a repeated key wins. Raise ValueError for a malformed escape."""
    pairs: dict[str, str] = {}
    for line in _logical_lines(text):
        pair = _PAIR.match(line)
        assert pair is not None  # every part of the pattern is optional
        pairs[_ESCAPE.sub(_character, pair["key"])] = _ESCAPE.sub(_character, pair["value"])
    return pairs


def escape_value(value: str) -> str:
    """Escape a value for a properties file. Principal mapping rules, for example, contain backslashes."""
    return value.replace("\\", "\\\\").replace("\n", "\\n")


def _logical_lines(text: str) -> Iterator[str]:
    """Yield the lines with their continuations joined, skipping comments and blank lines."""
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


def _character(escape: re.Match[str]) -> str:
    """Return the character that an escape stands for. Raise ValueError if it is malformed."""
    code = escape[1]
    if not code.startswith("u"):
        return _ESCAPES.get(code, code)
    if not re.fullmatch("u[0-9a-fA-F]{4}", code):
        raise ValueError(f"broken escape {escape[0]}")
    return chr(int(code[1:], 16))
