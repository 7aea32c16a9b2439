"""Splits malformed JSON into its values, so that each value can be repaired separately.

Only quotes, brackets and commas are examined, in one pass without recursion. This is the slow path of the listeners.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from moldau.connect.listeners.limits import Malformed
from moldau.connect.parsing.json_repair import JSON_STRING

_STRUCTURE = re.compile(JSON_STRING + rb"|[\[\]{},]", re.DOTALL)
_NAME = re.compile(rb"(%b)\s*:\s*" % JSON_STRING, re.DOTALL)
_SPACE = re.compile(rb"\s*")
_OPENING = b"[{"
_CLOSING = b"]}"
_COMMA = ord(",")


def values(text: bytes) -> Iterator[bytes]:
    """Yield each top-level object or array in the text. Raise Malformed if the text has anything else."""
    depth = 0
    start = 0
    for token in _STRUCTURE.finditer(text):
        first = text[token.start()]
        if not depth:
            if first not in _OPENING or not _SPACE.fullmatch(text, start, token.start()):
                raise Malformed("the JSON has text outside of its objects and arrays")
            start = token.start()
        depth += (first in _OPENING) - (first in _CLOSING)
        if not depth:
            yield text[start : token.end()]
            start = token.end()
    if depth or text[start:].strip():
        raise Malformed("the JSON ends within a value")


def elements(container: bytes) -> Iterator[bytes]:
    """Yield the comma-separated parts of a JSON array or object. Its brackets must be balanced."""
    depth = 0
    start = 1
    for token in _STRUCTURE.finditer(container):
        first = container[token.start()]
        depth += (first in _OPENING) - (first in _CLOSING)
        if not depth or (depth == 1 and first == _COMMA):
            if element := container[start : token.start()].strip():
                yield element
            start = token.end()


def members(container: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield (unquoted name, undecoded value) for each member of a JSON object whose brackets are balanced.

    Raise Malformed if a name is missing.
    """
    for element in elements(container):
        if (name := _NAME.match(element)) is None:
            raise Malformed("a JSON object has a value that has no name")
        yield name[1][1:-1], element[name.end() :]
