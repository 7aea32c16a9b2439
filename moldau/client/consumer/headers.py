"""Reads the headers of a confluent-kafka message, even if a name is not UTF-8 (C and Go clients can write that).

`Message.headers` then raises SystemError. A second call returns pairs with NULL in place of the name, and Python
crashes on touching it. Always read headers through this module.
"""

from __future__ import annotations

import gc
from collections.abc import Sequence
from typing import Any

Headers = Sequence[tuple[str, Any]]

_NAME = "\N{REPLACEMENT CHARACTER}"  # Java's clients show it for each invalid byte
_ERRORS = (SystemError, UnicodeDecodeError)


def headers_of(message: Any) -> Headers:
    """The headers; empty if there are none."""
    try:
        return message.headers() or ()
    except _ERRORS:
        return _repaired(message)


def all_headers(messages: Sequence[Any]) -> list[Headers]:
    """The headers of many messages, without a Python call for each."""
    try:
        return [message.headers() or () for message in messages]
    except _ERRORS:
        return list(map(_repaired, messages))


def _repaired(message: Any) -> Headers:
    """Replace invalid names. The message keeps the result, so that later calls are safe."""
    found: Headers = ()
    for _ in range(2):
        try:
            found = [_named(pair) for pair in message.headers() or ()]
            break
        except _ERRORS:
            continue
    message.set_headers(list(found))
    return found


def _named(pair: Any) -> tuple[str, Any]:
    # The collector's view of a tuple leaves out what is NULL.
    return pair if len(gc.get_referents(pair)) == len(pair) else (_NAME, pair[1])
