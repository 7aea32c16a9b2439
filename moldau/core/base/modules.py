"""Imports all modules of a package. Packages with one module per API use this instead of keeping a list."""

from __future__ import annotations

import pkgutil
from collections.abc import Sequence
from functools import cache
from importlib import import_module
from types import ModuleType


@cache
def import_all(package: ModuleType) -> Sequence[ModuleType]:
    """Import and return the modules and packages directly in `package`, in the order of their names."""
    return [import_module(f"{package.__name__}.{module.name}") for module in pkgutil.iter_modules(package.__path__)]
