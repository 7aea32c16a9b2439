"""Shortens the start of a process that exists to run queries. A library call must not do this to its host."""

from __future__ import annotations

import gc
import sys
from importlib import import_module


class _WithoutPandas:
    def find_spec(self, name: str, *_: object, **_named: object) -> None:
        if name == "pandas":
            raise ModuleNotFoundError(name)


def import_quickly() -> None:
    """Import what queries need, but not pandas, which pyarrow imports only to test whether a list is a Series."""
    if "pyarrow" in sys.modules or "pandas" in sys.modules:
        return
    gc.disable()  # the imports create no garbage
    sys.meta_path.insert(0, finder := _WithoutPandas())
    try:
        import_module("pyarrow").array([0])  # it tries again only when a conversion needs pandas
    finally:
        sys.meta_path.remove(finder)
    import_module("moldau.sql.database")
    gc.freeze()
    gc.enable()
