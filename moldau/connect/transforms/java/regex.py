r"""Compiles regular expressions and replacements that are written in Java's syntax.

In a replacement, `$1` and `${name}` are groups, and a backslash escapes the next character.
"""

from __future__ import annotations

import re
from functools import lru_cache

from moldau.connect.patterns import Pattern
from moldau.connect.settings import checking
from moldau.core.base.java_regex import compile_java

_REFERENCE = re.compile(r"\\(?P<escaped>.)|\$\{(?P<name>\w+)\}|\$(?P<number>[0-9]+)|(?P<text>[^\\$]+)|.", re.DOTALL)
_CACHE_SIZE = 10_000


def compile_pattern(setting: str, pattern: str, timeout_ms: int) -> Pattern:
    """Compile an expression in Java's syntax, with a time limit. Raise BadSettings for `setting`."""
    with checking(setting):
        compiled = compile_java(pattern)
    return Pattern(setting, compiled.pattern, timeout_ms, compiled.flags)


class Rewriter:
    """Rewrites the names that a pattern matches completely. The replacement refers to groups as `$1` and `${name}`."""

    def __init__(self, pattern: tuple[str, str], replacement: tuple[str, str], timeout_ms: int) -> None:
        """Compile the pattern and replacement, each given as (setting name, value).

        Raise BadSettings if either is invalid.
        """
        self._pattern = compile_pattern(*pattern, timeout_ms)
        with checking(replacement[0]):
            self._template = "".join(map(self._translated, _REFERENCE.finditer(replacement[1])))
        self.rewrite = lru_cache(_CACHE_SIZE)(self._rewritten)

    def _rewritten(self, name: str) -> str | None:
        """Return the rewritten name, or None if the pattern does not match all of it. May raise PatternTimeout."""
        # Java replaces the first match, which may be shorter than the complete one.
        return self._pattern.sub(self._template, name, count=1) if self._pattern.fullmatch(name) else None

    def _translated(self, token: re.Match[str]) -> str:
        """Translate one token of a Java replacement string to Python's syntax."""
        if text := token["escaped"] or token["text"]:
            return text.replace("\\", r"\\")
        if token["name"] in self._pattern.groupindex:
            return rf"\g<{token['name']}>"
        digits = token["number"] or ""
        for end in range(len(digits), 0, -1):  # as in Java: if there is only one group, $12 is $1 followed by "2"
            if int(digits[:end]) <= self._pattern.groups:
                return rf"\g<{int(digits[:end])}>{digits[end:]}"
        if token["name"] or digits:
            raise ValueError(f"the regular expression has no group {token[0]}")
        raise ValueError(r"write a group as $1 or ${name}, and the characters $ and \ as \$ and \\")
