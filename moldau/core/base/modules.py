"""Imports the modules of a package that has one for each API, so that no list of them must be kept."""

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
