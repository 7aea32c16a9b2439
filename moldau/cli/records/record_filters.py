"""The record filters of `consume`: glob patterns for keys, values and headers.

Globs follow the shell: * is any text, ? one byte, [abc] one of these, [!abc] none of these. A glob must match the whole
content. A null key or value matches no glob.
"""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Callable, Iterable
from typing import Any

from moldau.client.consumer.headers import headers_of

RecordFilter = Callable[[Any], bool]


def compile_filters(
    keys: Iterable[str], values: Iterable[str], headers: Iterable[tuple[str, str]]
) -> RecordFilter | None:
    """A predicate for records, or None if there are no filters.

    Globs of one kind are alternatives; a record must match each kind that is given.
    """
    checks: list[RecordFilter] = []
    if key_glob := _any_of(keys):
        checks.append(lambda message: _matches(key_glob, message.key()))
    if value_glob := _any_of(values):
        checks.append(lambda message: _matches(value_glob, message.value()))
    for name, glob in _by_name(headers).items():
        checks.append(_header_check(name, glob))
    if not checks:
        return None
    return checks[0] if len(checks) == 1 else lambda message: all(check(message) for check in checks)


def _any_of(globs: Iterable[str]) -> re.Pattern[bytes] | None:
    parts = [fnmatch.translate(glob) for glob in globs]
    return re.compile("|".join(parts).encode(), re.DOTALL) if parts else None


def _by_name(headers: Iterable[tuple[str, str]]) -> dict[str, re.Pattern[bytes]]:
    globs: dict[str, list[str]] = {}
    for name, glob in headers:
        globs.setdefault(name, []).append(glob)
    return {name: pattern for name, each in globs.items() if (pattern := _any_of(each)) is not None}


def _header_check(wanted: str, glob: re.Pattern[bytes]) -> RecordFilter:
    return lambda message: any(name == wanted and _matches(glob, value) for name, value in headers_of(message))


def _matches(glob: re.Pattern[bytes], content: bytes | None) -> bool:
    return content is not None and glob.fullmatch(content) is not None
