"""The decorator that compiles a kernel with Numba."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, cast

from numba import njit

_Function = TypeVar("_Function", bound=Callable[..., Any])


def kernel(function: _Function) -> _Function:
    """The compiled code is cached if a directory is writable. Otherwise each process compiles it again."""
    try:
        return cast("_Function", njit(cache=True, nogil=True)(function))
    except RuntimeError:  # Numba found no cache directory, as in a read-only container
        return cast("_Function", njit(nogil=True)(function))
