"""Calls into users' code (a connector, a stream program, a projection): what is rejected, and how errors are shown."""

from __future__ import annotations

import inspect
import traceback
from pathlib import Path
from types import AsyncGeneratorType, CoroutineType
from typing import TypeVar

T = TypeVar("T")

_PACKAGE_DIR = str(Path(__file__).parents[1])


def describe_user_error(error: BaseException) -> str:
    """`FILE, line N: ValueError: message`, for the innermost frame outside Moldau and Python's import system."""
    place = ""
    if isinstance(error, SyntaxError) and error.filename:
        place = f"{error.filename}, line {error.lineno}: "
        what = error.msg
    else:
        what = " ".join(str(error).split())
        for frame in traceback.extract_tb(error.__traceback__):
            if not frame.filename.startswith((_PACKAGE_DIR, "<frozen ")):
                place = f"{frame.filename}, line {frame.lineno}: "
    return f"{place}{type(error).__name__}: {what}"


def sync_result(result: T, role: str) -> T:
    """Return `result`. Raises TypeError if it is a coroutine or async generator, which would never run."""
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
