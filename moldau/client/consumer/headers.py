"""Reads the headers of a confluent-kafka message, even if a header name is not UTF-8.

C and Go clients can write such names.

For such a name, `Message.headers` raises SystemError. A second call returns pairs that have a NULL pointer in place of
the name, and accessing that name crashes Python. Always read headers through this module.
"""

from __future__ import annotations

import gc
from collections.abc import Sequence
from typing import Any

Headers = Sequence[tuple[str, Any]]

_NAME = "\N{REPLACEMENT CHARACTER}"  # replaces an invalid name; Java clients use this character too
_ERRORS = (SystemError, UnicodeDecodeError)


def headers_of(message: Any) -> Headers:
    """Return a message's headers, with invalid names replaced. The result is empty if there are none."""
    try:
        return message.headers() or ()
    except _ERRORS:
        return _repaired(message)


def all_headers(messages: Sequence[Any]) -> list[Headers]:
    """Return the headers of many messages. This is faster than calling `headers_of` for each."""
    try:
        return [message.headers() or () for message in messages]
    except _ERRORS:
        return list(map(_repaired, messages))


def _repaired(message: Any) -> Headers:
    """Return a message's headers with non-UTF-8 names replaced, and store them so that later calls are safe."""
    headers: Headers = ()
    for _ in range(2):
        try:
            headers = [_named(pair) for pair in message.headers() or ()]
            break
        except _ERRORS:
            continue
    message.set_headers(list(headers))
    return headers


def _named(pair: Any) -> tuple[str, Any]:
    """Return a header pair, with a placeholder as its name if confluent-kafka left the name NULL."""
    # Accessing a NULL item crashes Python. `gc.get_referents` skips NULL items, so a shorter result means that the name
    # is NULL.
    return pair if len(gc.get_referents(pair)) == len(pair) else (_NAME, pair[1])
