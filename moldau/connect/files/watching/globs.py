"""Matches file patterns as bash does with `globstar`.

A pattern may have `*`, `?`, `[a-z]`, `[^a]`, `[[:digit:]]`, `{a,b}`, and `**` for any number of directories. As in
bash, a path may lead through a symbolic link to a directory.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache

from moldau.connect.files.file_system import LogFiles, is_folder

MAX_DEPTH = 64
TOO_DEEP = f"more than {MAX_DEPTH} folders deep"
MAX_ALTERNATIVES = 10_000
_CACHED_PATHS = 1 << 17

_SPECIAL = re.compile(r"[*?[\\]")
_BRACES = re.compile(r"(?<!\\)\{(?:([^{}]*,[^{}]*)|(\d{1,9})\.\.(\d{1,9})|([a-zA-Z])\.\.([a-zA-Z]))\}")
_TOKEN = re.compile(r"\\(.)|\[([!^]?+)(\]?+(?:\[:\w+:\]|[^\]])*)\]|(\*+)|(.)", re.DOTALL)
_MEMBER = re.compile(r"\[:(\w+):\]|\\?(.)(?:-\\?(.))?", re.DOTALL)
_CLASSES = {
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "blank": r" \t",
    "cntrl": r"\x00-\x1f\x7f",
    "digit": "0-9",
    "graph": "!-~",
    "lower": "a-z",
    "print": " -~",
    "punct": r"!-/:-@\[-`{-~",
    "space": r"\s",
    "upper": "A-Z",
    "word": r"\w",
    "xdigit": "0-9A-Fa-f",
}


def is_pattern(path: str) -> bool:
    """Return whether a path contains a wildcard or braces."""
    return _SPECIAL.search(path) is not None or _BRACES.search(path) is not None


def rejoin_braces(parts: Iterable[str]) -> list[str]:
    """Rejoin the entries of a comma-separated list that were wrongly split inside braces, as in `{a,b}`."""
    entries: list[str] = []
    pending: list[str] = []
    for part in parts:
        pending.append(part)
        joined = ",".join(pending)
        if joined.count("{") <= joined.count("}"):
            entries.append(joined)
            pending = []
    return entries + pending


@lru_cache(256)
def alternatives(pattern: str) -> tuple[str, ...]:
    """Return the patterns that result from expanding braces. Raise ValueError if there are too many."""
    done: dict[str, None] = {}
    pending = [pattern]
    while pending:
        text = pending.pop()
        braces = _BRACES.search(text)
        if braces is None:
            done[text] = None
            continue
        for choice in _choices(braces):
            pending.append(text[: braces.start()] + choice + text[braces.end() :])
            if len(done) + len(pending) > MAX_ALTERNATIVES:
                raise ValueError(f"the braces in {pattern} yield more than {MAX_ALTERNATIVES} names; use * or [0-9]")
    return tuple(sorted(done))


def matches(files: LogFiles, pattern: str, left_out: dict[str, str] | None = None) -> Iterator[str]:
    """Yield the paths that an absolute pattern matches. Record unreadable folders in `left_out`."""
    walk = _GlobWalk(files, {} if left_out is None else left_out)
    for alternative in alternatives(pattern):
        parts = alternative.split("/")
        plain = next((number for number, part in enumerate(parts) if _SPECIAL.search(part)), len(parts) - 1)
        yield from walk.below("/".join(parts[:plain]) or "/", parts[plain:], 0)


def matches_path(pattern: str, path: str) -> bool:
    return any(_fits(alternative.split("/"), path.split("/")) for alternative in alternatives(pattern))


def exclusion(patterns: Sequence[str]) -> Callable[[str], bool]:
    """Return a function that tests whether any of the patterns excludes a path.

    A pattern without a slash matches the file's name. Other patterns match the path or a folder above it.
    """
    names = [pattern for pattern in patterns if "/" not in pattern]
    paths = [glob for pattern in patterns if "/" in pattern for glob in (pattern, f"{pattern}/**")]

    @lru_cache(_CACHED_PATHS)
    def is_excluded(path: str) -> bool:
        name = os.path.basename(path)
        return any(matches_path(glob, name) for glob in names) or any(matches_path(glob, path) for glob in paths)

    return is_excluded


def _fits(parts: list[str], names: list[str]) -> bool:
    """Return whether the components of a glob pattern, `parts`, match the components of a path, `names`."""
    if not parts or not names:
        return not parts and not names
    if parts[0] == "**":
        return any(_fits(parts[1:] or ["*"], names[skipped:]) for skipped in range(len(names)))
    return _compiled(parts[0]).fullmatch(names[0]) is not None and _fits(parts[1:], names[1:])


class _GlobWalk:
    """Walks the file system along a glob pattern, and records unreadable paths in `left_out`."""

    def __init__(self, files: LogFiles, left_out: dict[str, str]) -> None:
        self._files = files
        self._left_out = left_out

    def below(self, folder: str, parts: list[str], depth: int) -> Iterator[str]:
        """Yield the paths below a folder that match the remaining pattern components, `parts`."""
        part, *rest = parts
        if part == "**":
            yield from self._at_any_depth(folder, rest, depth)
            return
        for name in self._names(folder, part) if _SPECIAL.search(part) else [part]:
            path = os.path.join(folder, name)
            kind = self._kind(path)
            if kind is not None and not rest:
                yield path
            elif kind == "directory" or (kind == "other" and is_folder(self._files, path)):
                yield from self.below(path, rest, depth)

    def _at_any_depth(self, folder: str, rest: list[str], depth: int) -> Iterator[str]:
        """Expand `**`: yield the matches of the pattern components `rest` in a folder and all its subfolders."""
        yield from self.below(folder, rest or ["*"], depth)
        for name in self._names(folder, "*"):
            path = os.path.join(folder, name)
            kind = self._kind(path)
            if kind == "directory" and depth < MAX_DEPTH:
                yield from self._at_any_depth(path, rest, depth + 1)
            elif kind == "directory":
                self._left_out[path] = TOO_DEEP
            elif kind == "other" and rest and is_folder(self._files, path):
                # Look inside a linked folder, but do not recurse into it, because links may form a cycle.
                yield from self.below(path, rest, depth)

    def _names(self, folder: str, part: str) -> list[str]:
        """Return the names in a folder that match one pattern component. Hidden names need an explicit dot."""
        try:
            names = self._files.list(folder)
        except OSError as error:
            self._report(folder, error)
            return []
        match = _compiled(part).fullmatch
        return [name for name in names if match(name) and (name[:1] != "." or part.startswith((".", "\\.")))]

    def _kind(self, path: str) -> str | None:
        """Return "file", "directory" or "other" for a path, or None if it cannot be examined."""
        try:
            return self._files.stat(path).kind
        except OSError as error:
            self._report(path, error)
            return None

    def _report(self, path: str, error: OSError) -> None:
        """Record why a path is unreadable. A path that does not exist is ignored."""
        if not isinstance(error, FileNotFoundError | NotADirectoryError):
            self._left_out[path] = error.strerror or "unreadable"


def _choices(braces: re.Match[str]) -> Iterable[str]:
    """Return the strings that a brace expression stands for, such as `{a,b}`, `{01..12}` or `{a..f}`."""
    listed, first, last, first_letter, last_letter = braces.groups()
    if listed is not None:
        return listed.split(",")
    if first is None:
        low, high = sorted((ord(first_letter), ord(last_letter)))
        return map(chr, range(low, high + 1))
    width = max(len(first), len(last)) if any(len(end) > 1 and end[0] == "0" for end in (first, last)) else 0
    low, high = sorted((int(first), int(last)))
    return (str(number).zfill(width) for number in range(low, high + 1))


@lru_cache(256)
def _compiled(part: str) -> re.Pattern[str]:
    """Compile one path component of a glob pattern to a regular expression."""
    between_stars = [""]
    for escaped, negated, members, stars, other in _TOKEN.findall(part):
        if stars:
            between_stars.append("")
        elif members:
            between_stars[-1] += _set(members, negated=bool(negated))
        else:
            between_stars[-1] += "." if other == "?" else re.escape(escaped or other)
    first, *others = between_stars
    # Atomic groups keep a pattern with many stars from backtracking.
    middle = "".join(f"(?>.*?{segment})" for segment in others[:-1])
    return re.compile(first + middle + (f".*{others[-1]}" if others else ""), re.DOTALL)


def _set(members: str, *, negated: bool) -> str:
    """Translate the inside of a glob's bracket expression, such as `a-z`, to a regular expression."""
    inside = ""
    for name, low, high in _MEMBER.findall(members):
        if name:
            inside += _CLASSES.get(name, "")
        elif not high or low <= high:
            inside += re.escape(low) + (f"-{re.escape(high)}" if high else "")
    if not inside:
        return "." if negated else "(?!)"
    return f"[{'^' * negated}{inside}]"
