"""Shortens the start of a process that exists to run queries. A library call must not do this to its host."""

from __future__ import annotations

import gc
import sys
from importlib import import_module


def import_quickly() -> None:
    """Import what queries need, but not pandas, which pyarrow imports only to test whether a list is a Series."""
    if "pyarrow" in sys.modules or "pandas" in sys.modules:
        return
    gc.disable()  # the imports create no garbage
    sys.modules["pandas"] = None  # type: ignore[assignment]
    try:
        import_module("pyarrow").array([0])  # it tries again only when a conversion needs pandas
    finally:
        del sys.modules["pandas"]
    import_module("moldau.sql.database")
    gc.freeze()
    gc.enable()
