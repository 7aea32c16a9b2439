"""Detects statements that are unsafe to restart, because they use a pipe or a sequence.

A statement over topics restarts when its inferred columns change.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from moldau.sql.errors import QueryError

_COPY_TARGET = re.compile(r"(?i)\bTO\b\s*(?:'([^']*)')?")  # captures the path only if it is a string literal
_INPUT = re.compile(r"(?i)\b(?:read_\w+\s*\(\s*\[?|FROM|JOIN)\s*'([^']*)'")
_SEQUENCE = re.compile(r"(?i)\bnextval\s*\(")


def copy_targets(text: str) -> list[str]:
    """Return the paths after TO in a statement, with "" for a path that is not a literal."""
    return _COPY_TARGET.findall(text)


def has_lasting_effects(text: str, kind: str) -> bool:
    """Return whether a statement may write to a pipe or advance a sequence, which no restart can undo."""
    targets = copy_targets(text) if kind in ("COPY", "MULTI") else []
    writes_to_pipe = any(not path or path.startswith(("/dev/", "/proc/")) or _is_pipe(path) for path in targets)
    return writes_to_pipe or bool(_SEQUENCE.search(text))


def reject_piped_input(text: str) -> None:
    for path in filter(_is_pipe, _INPUT.findall(text)):
        raise QueryError(f"{path} can be read only once, but the query may need to reread it; save the input to a file")


def _is_pipe(text: str) -> bool:
    path = Path(os.path.expanduser(text))
    return os.path.exists(path) and not (path.is_file() or path.is_dir())
