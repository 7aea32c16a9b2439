"""The record filters of `consume`: glob patterns for keys, values and headers.

Globs follow the shell: * is any text, ? one byte, [abc] one of these, [!abc] none of these. A glob must match the whole
content. A null key or value matches no glob.
"""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from moldau.client.consumer.headers import headers_of

RecordFilter = Callable[[Any], bool]


def compile_filters(
    keys: Sequence[str], values: Sequence[str], headers: Sequence[tuple[str, str]]
) -> RecordFilter | None:
    """Return a predicate for records, or None if there are no filters.

    A record must match one of the key globs, one of the value globs, and one glob for each header name.
    """
    checks: list[RecordFilter] = []
    if keys:
        key_glob = _any_of(keys)
        checks.append(lambda message: _matches(key_glob, message.key()))
    if values:
        value_glob = _any_of(values)
        checks.append(lambda message: _matches(value_glob, message.value()))
    checks += (_header_check(wanted, headers) for wanted in dict(headers))
    if not checks:
        return None
    return checks[0] if len(checks) == 1 else lambda message: all(check(message) for check in checks)


def _any_of(globs: Iterable[str]) -> re.Pattern[bytes]:
    return re.compile("|".join(map(fnmatch.translate, globs)).encode(), re.DOTALL)


def _header_check(wanted: str, globs: Iterable[tuple[str, str]]) -> RecordFilter:
    glob = _any_of(text for name, text in globs if name == wanted)
    return lambda message: any(name == wanted and _matches(glob, value) for name, value in headers_of(message))


def _matches(glob: re.Pattern[bytes], content: bytes | None) -> bool:
    return content is not None and glob.fullmatch(content) is not None
