"""JSON that a strict decoder rejects as a whole: finds the values in it, so that each is repaired by itself.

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
