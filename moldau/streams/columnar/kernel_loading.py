"""Loads the modules that need Numba, which is optional and slow to import."""

from __future__ import annotations

from functools import cache
from importlib import import_module
from types import ModuleType


@cache
def load_kernels(module: str = "kernels") -> ModuleType | None:
    """Import a kernel module of this package. Return None if Numba is not installed."""
    try:
        return import_module(f"{__package__}.{module}")
    except ImportError:
        return None
