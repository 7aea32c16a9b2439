"""Rejects an `async def` where a plain function is expected: when it is given, or else by what it returns."""

from __future__ import annotations

import inspect
from types import AsyncGeneratorType, CoroutineType
from typing import TypeVar

T = TypeVar("T")


def sync_result(result: T, role: str) -> T:
    """Return `result`. Raises TypeError if it is work that would never run."""
    if isinstance(result, CoroutineType | AsyncGeneratorType):
        if isinstance(result, CoroutineType):
            result.close()
        raise TypeError(f"{role} returned the result of an `async def`, which is never awaited: use a plain function")
    return result


def require_sync(function: object, role: str) -> None:
    """Raises TypeError for an `async def`, also in a partial or as `__call__`."""
    for each in (function, type(function).__call__):
        if inspect.iscoroutinefunction(each) or inspect.isasyncgenfunction(each):
            raise TypeError(f"{role} is an `async def`, which would never be awaited: use a plain function")
