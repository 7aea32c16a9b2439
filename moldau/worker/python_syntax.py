"""Parses Python source in any thread."""

from __future__ import annotations

import gc
import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager

_LOCK = threading.RLock()


@contextmanager
def parsing() -> Iterator[None]:
    """Surround calls of `ast.parse`. Syntax warnings are hidden.

    Some releases of Python 3.11 have one depth counter for all threads that build a tree (CPython issue 106905). A
    finalizer that the collector runs meanwhile lets another thread parse, and the first then raises SystemError.
    """
    with _LOCK, warnings.catch_warnings(action="ignore"):
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            yield
        finally:
            if was_enabled:
                gc.enable()
