"""Regular expressions and replacement strings have Java's syntax.

Unicode properties, nested character classes, and flags after the beginning are rejected.
"""

from __future__ import annotations

import re
from functools import lru_cache

from moldau.connect.patterns import Pattern
from moldau.connect.settings import BadSettings, checking

_CLASSES = {
    "Lower": "a-z",
    "Upper": "A-Z",
    "Alpha": "a-zA-Z",
    "Digit": "0-9",
    "Alnum": "a-zA-Z0-9",
    "XDigit": "0-9a-fA-F",
    "Punct": r"!-/:-@\[-`{-~",
    "Graph": "!-~",
    "Print": " -~",
    "Blank": r" \t",
    "Space": r"\s",
    "ASCII": r"\0-\x7f",
}
_ANCHORS = {r"\z": r"\Z", r"\Z": r"(?=\n?\Z)"}
_TOKEN = re.compile(r"\\Q.*?(?:\\E|\Z)|\\p\{\w+\}|\\k<\w+>|\\.|\(\?<(?=[a-zA-Z])|\[\^?\]?|&&|.", re.DOTALL)
_REFERENCE = re.compile(r"\\(?P<escaped>.)|\$\{(?P<name>\w+)\}|\$(?P<number>[0-9]+)|(?P<text>[^\\$]+)|.", re.DOTALL)
_CACHE_SIZE = 10_000


def compile_pattern(setting: str, pattern: str, timeout_ms: int) -> Pattern:
    """Raises BadSettings for `setting`, also for Java syntax that Python would read differently."""
    try:
        return Pattern(setting, _translated(pattern), timeout_ms, re.ASCII)
    except re.error as error:
        raise BadSettings({setting: f"invalid regular expression: {error.msg}"}) from None


def _translated(pattern: str) -> str:
    parts, in_class = [], False
    for token in _TOKEN.findall(pattern):
        part = token
        if token.startswith(r"\Q"):
            part = re.escape(token[2:].removesuffix(r"\E"))
        elif token.startswith(r"\p{"):
            if token[3:-1] not in _CLASSES:
                raise re.error(f"{token} is not supported")
            part = _CLASSES[token[3:-1]] if in_class else f"[{_CLASSES[token[3:-1]]}]"
        elif in_class:
            if token == "&&" or token.startswith("["):
                raise re.error("nested character classes are not supported")
            in_class = token != "]"
        elif token.startswith("["):
            in_class = True
        elif token.startswith(r"\k<"):
            part = f"(?P={token[3:-1]})"
        else:
            part = "(?P<" if token == "(?<" else _ANCHORS.get(token, token)
        parts.append(part)
    return "".join(parts)


class Rewriter:
    """Rewrites the names that a pattern matches completely. The replacement refers to groups as `$1` and `${name}`."""

    def __init__(self, pattern: tuple[str, str], replacement: tuple[str, str], timeout_ms: int) -> None:
        """The pairs are a setting's name and its value. Raises BadSettings."""
        self._pattern = compile_pattern(*pattern, timeout_ms)
        with checking(replacement[0]):
            self._template = "".join(map(self._translated, _REFERENCE.finditer(replacement[1])))
        self.rewrite = lru_cache(_CACHE_SIZE)(self._rewritten)

    def _rewritten(self, name: str) -> str | None:
        """None if the pattern does not match. Raises PatternTimeout."""
        # Java replaces the first match, which may be shorter than the complete one.
        return self._pattern.sub(self._template, name, count=1) if self._pattern.fullmatch(name) else None

    def _translated(self, token: re.Match[str]) -> str:
        if text := token["escaped"] or token["text"]:
            return text.replace("\\", r"\\")
        if token["name"] in self._pattern.groupindex:
            return rf"\g<{token['name']}>"
        digits = token["number"] or ""
        for end in range(len(digits), 0, -1):  # with one group, $12 is $1 and a 2
            if int(digits[:end]) <= self._pattern.groups:
                return rf"\g<{int(digits[:end])}>{digits[end:]}"
        if token["name"] or digits:
            raise ValueError(f"the regular expression has no group {token[0]}")
        raise ValueError(r"write a group as $1 or ${name}, and the characters $ and \ as \$ and \\")
