"""Makes a type safe to decode on several threads.

At the first use of a struct, msgspec stores an incomplete description of it on the class, and completes that with
Python code. Another thread that decodes the struct in between crashes the process.
"""

from __future__ import annotations

import threading
from typing import TypeVar

import msgspec

T = TypeVar("T")

_lock = threading.RLock()
_prepared: set[object] = set()


def described(kind: T) -> T:
    """Return `kind` once msgspec has described it and the structs in it. Use it to create a decoder for a user's type.

    A decoder that a module creates at its import does not need this.
    """
    with _lock:
        msgspec.msgpack.Decoder(kind)
    return kind


def prepared(kind: T) -> T:
    """Return `described(kind)`, but faster after the first call. Use it for `type=` of msgspec's functions.

    The type is kept for good, so pass none that is created at run time.
    """
    if kind not in _prepared:
        _prepared.add(described(kind))
    return kind
