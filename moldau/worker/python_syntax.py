"""Makes parsing Python source safe in any thread."""

from __future__ import annotations

import gc
import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager

_LOCK = threading.RLock()


@contextmanager
def parsing() -> Iterator[None]:
    """Make calls of `ast.parse` in the block thread-safe, and hide their syntax warnings.

    Some releases of Python 3.11 share one depth counter between all threads that build a tree (CPython issue 106905).
    If garbage collection switches threads during a parse, SystemError can result, so collection is paused.
    """
    with _LOCK, warnings.catch_warnings(action="ignore"):
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            yield
        finally:
            if was_enabled:
                gc.enable()
