"""Speeds up the start of a process that only runs queries.

This module changes process-wide settings, so library code must not use it.
"""

from __future__ import annotations

import atexit
import gc
import os
import sys
from importlib import import_module

from moldau.core.base.memory import keep_freed_memory

# A high threshold for garbage collection, because Numba and decoding create many objects but little garbage.
_YOUNG_OBJECTS_MAX = 50_000


class _WithoutPandas:
    """An import hook that makes `import pandas` fail."""

    def find_spec(self, name: str, *_: object, **_named: object) -> None:
        if name == "pandas":
            raise ModuleNotFoundError(name)


def import_quickly() -> None:
    """Import the modules that queries need, and tune the garbage collector for them.

    pandas is kept out, because pyarrow would import it only to test whether a list is a Series.
    """
    if "pyarrow" in sys.modules or "pandas" in sys.modules:
        return
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # extra BLAS threads would waste CPU while idle
    keep_freed_memory()
    gc.disable()  # collections would be wasted, because the imports create no garbage
    sys.meta_path.insert(0, finder := _WithoutPandas())
    try:
        # Make pyarrow try to import pandas now, and fail. It tries again only if a conversion really needs pandas.
        import_module("pyarrow").array([0])
    finally:
        sys.meta_path.remove(finder)
    import_module("moldau.sql.database")
    gc.freeze()
    gc.set_threshold(_YOUNG_OBJECTS_MAX)
    gc.enable()
    atexit.register(gc.freeze)  # keeps the garbage collection at exit from visiting all of Numba's objects
