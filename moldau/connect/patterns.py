"""A regular expression that a user supplies has a time limit, and other tasks keep running during a slow match.

The syntax is that of Python's `re`, plus `(?<name>...)`. In a transform, a match that exceeds `regex.timeout.ms`
rejects its record and is counted as `regex_timeouts`. Set `errors.tolerance=all` to continue after it. Each timeout
halves the limit, down to 10 ms, until there has been no timeout for ten seconds. Kafka's and Debezium's routers and
`TopicNameMatches` have the same setting.

The limit needs the extra `connect`. Without it, the worker warns if a pattern could be slow.

Implementation:
`re` holds the GIL and cannot be interrupted, but it is several times faster than `regex` with a timeout. So `re` gets
the texts that are too short to take long with the pattern, whatever they contain, and `regex` gets the others.
Without the `regex` package, `re` gets all.
"""

from __future__ import annotations

import importlib
import logging
import re
import time
import warnings
from collections.abc import Callable
from functools import cache, lru_cache
from typing import Any

from moldau.connect.pattern_cost import safe_length
from moldau.connect.settings import BadSettings, Setting
from moldau.core.base.character_sets import members, posix_class
from moldau.core.base.extras import install_command

logger = logging.getLogger(__name__)

DEFAULT_TIMEOUT_MS = 1000
_SAFE_STEPS = 10_000_000  # some tens of milliseconds, if a text ever reached the bound
# Most matches end within this time. They keep the GIL, because getting it back from a busy thread takes 5 ms.
_WITH_GIL_S = 0.002
_LEAST_TIMEOUT_S = 0.01
_RECOVERY_S = 10.0
_TOKEN = re.compile(r"\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|\(\?<(?![=!])", re.DOTALL)
_CLASS_WITH_POSIX = re.compile(r"\\.|(\[\^?+\]?)((?:\[:\^?[a-z]+:\]|\\.|[^\]\\])*)\]", re.DOTALL)
_POSIX_CLASS = re.compile(r"\\.|\[:(\^?[a-z]+):\]", re.DOTALL)
_GROUP_TOKEN = re.compile(
    r"\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|\(\?#[^)]*\)|\)(?P<repeat>[*+?]|\{(?:[0-9]+|[0-9]*,[0-9]*)\})\+|.", re.DOTALL
)
_BACKREFERENCE = re.compile(r"\\k<(\w+)>|\\.", re.DOTALL)
# What `re` reads as plain characters, and `regex` as a POSIX class or as fuzzy matching.
_AMBIGUOUS = re.compile(r"\\N\{[^}]*\}|\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|\{(?![0-9,]*\})", re.DOTALL)

Match = re.Match[str]  # or the `regex` package's, which has the same methods


class PatternTimeout(ValueError):
    """A match took too long. The record is a bad record. The message has nothing of the text."""


def timeout_setting(name: str = "regex.timeout.ms", outcome: str = "A slower record is a bad record.") -> Setting[int]:
    """The declaration of the setting for `Pattern`'s `timeout_ms`."""
    doc = f"The processor time that a regular expression may take for one text. {outcome}"
    return Setting(name, int, DEFAULT_TIMEOUT_MS, least=1, doc=doc)


class Pattern:
    """A regular expression in the syntax of `re`, plus `(?<name>...)`, `\\k<name>` and `[[:alpha:]]`. For one thread.

    Each method that matches raises PatternTimeout. A timeout halves the limit, down to 10 ms, so that a batch of slow
    texts ends soon. Ten seconds without a timeout restore it.
    """

    def __init__(
        self,
        setting: str,
        source: str,
        timeout_ms: int = DEFAULT_TIMEOUT_MS,
        flags: int = 0,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Raises BadSettings for `setting`."""
        try:
            self._plain, self._safe_match, self._safe_search = _compiled(source, flags)
        except (re.error, OverflowError, RecursionError, ValueError) as error:
            raise BadSettings({setting: f"invalid regular expression: {getattr(error, 'msg', error)}"}) from None
        self.pattern = source
        self.groups = self._plain.groups
        self.groupindex = self._plain.groupindex
        self._setting = setting
        self._clock = clock
        self._timeout_s = self._limit_s = timeout_ms / 1000
        self._last_timeout = 0.0
        self._interruptible: Any = None

    def match(self, text: str) -> Match | None:
        return self._plain.match(text) if len(text) <= self._safe_match else self._limited("match", text)

    def fullmatch(self, text: str) -> Match | None:
        return self._plain.fullmatch(text) if len(text) <= self._safe_match else self._limited("fullmatch", text)

    def search(self, text: str) -> Match | None:
        return self._plain.search(text) if len(text) <= self._safe_search else self._limited("search", text)

    def sub(self, replacement: str | Callable[[Match], str], text: str, count: int = 0) -> str:
        """A function may be called twice for a match, so it must have no side effects."""
        if len(text) <= self._safe_search:
            return self._plain.sub(replacement, text, count)
        return self._limited("sub", text, replacement, count=count)  # type: ignore[no-any-return]

    def _limited(self, method: str, text: str, *before: object, **options: object) -> Any:
        if (regex := _regex_package()) is None:
            return getattr(self._plain, method)(*before, text, **options)
        if self._interruptible is None:
            flags = sum(getattr(regex, flag.name or "") for flag in re.RegexFlag(self._plain.flags))
            self._interruptible = regex.compile(_AMBIGUOUS.sub(_escaped, self._plain.pattern), flags | regex.VERSION0)
        run = getattr(self._interruptible, method)
        try:
            return run(*before, text, concurrent=False, timeout=min(_WITH_GIL_S, self._timeout_s), **options)
        except TimeoutError:
            pass
        if self._clock() - self._last_timeout > _RECOVERY_S:
            self._limit_s = self._timeout_s
        try:
            return run(*before, text, concurrent=True, timeout=self._limit_s, **options)
        except (TimeoutError, MemoryError):
            limit_ms = round(self._limit_s * 1000)
        self._last_timeout = self._clock()
        self._limit_s = max(self._limit_s / 2, min(_LEAST_TIMEOUT_S, self._timeout_s))
        raise PatternTimeout(
            f"the regular expression of {self._setting} took more than {limit_ms} ms for a text of {len(text)} "
            "characters; avoid nested repeats such as (a+)+, or raise its timeout"
        )


@lru_cache(maxsize=256)
def _compiled(source: str, flags: int) -> tuple[re.Pattern[str], int, int]:
    source = _CLASS_WITH_POSIX.sub(_without_posix_classes, source)
    source = _TOKEN.sub(lambda token: "(?P<" if token[0] == "(?<" else token[0], source)
    source = _BACKREFERENCE.sub(lambda token: f"(?P={token[1]})" if token[1] else token[0], source)
    source = _with_atomic_groups(source)
    with warnings.catch_warnings(action="ignore", category=FutureWarning):
        plain = re.compile(source, flags)
        return plain, safe_length(plain, _SAFE_STEPS, searching=False), safe_length(plain, _SAFE_STEPS, searching=True)


def _with_atomic_groups(source: str) -> str:
    """Write `(ab)*+` as `(?>(ab)*)`. Before 3.11.5, Python matches a possessive repeat of a group wrongly."""
    parts: list[str] = []
    openings: list[int] = []
    for token in _GROUP_TOKEN.finditer(source):
        parts.append(token[0])
        if token[0] == "(":
            openings.append(len(parts) - 1)
        elif token[0][0] == ")" and openings:
            opening = openings.pop()
            if token["repeat"]:
                parts[opening], parts[-1] = "(?>(", f"){token['repeat']})"
    return "".join(parts)


def _without_posix_classes(token: Match) -> str:
    if token[1] is None:
        return token[0]
    inside = _POSIX_CLASS.sub(lambda part: members(posix_class(part[1])) if part[1] else part[0], token[2])
    return f"{token[1]}{inside}]"


def _escaped(token: Match) -> str:
    text = token[0]
    if text.startswith("["):
        return "[" + re.sub(r"\\.|\[", lambda part: r"\[" if part[0] == "[" else part[0], text[1:], flags=re.DOTALL)
    return r"\{" if text == "{" else text


@cache
def _regex_package() -> Any:
    try:
        return importlib.import_module("regex")
    except ImportError:
        logger.warning("Regular expressions run without a time limit. For one, run: %s", install_command("connect"))
        return None
