"""Multiline rules decide whether a line continues the record before it.

- `java` keeps together the exception, its frames, `Caused by:` and `Suppressed:`, and the two lines of
  `java.util.logging`. It adds empty lines to the record before them.
- `python` keeps together the traceback, its exception, chained exceptions and exception groups, also as asyncio,
  process pools, Loguru and Rich write them.
- `node` keeps together an error, its frames, its properties and its causes.
- `go` keeps together a panic or fatal error and the dump of all goroutines.
- `postgresql` keeps together the lines of a statement, which begin with a tab.

A crash (`Exception in thread`, `panic:`) begins its own record. The traceback of Python's main thread has no such line,
so it joins the line before it. A record may span a rotation.

An exception's message may have several lines. It ends at a stack frame, or before a line that has a time or a level, or
is JSON or logfmt. Python writes no frame after the message. There, lines that are not indented join only if the
record's first line has a time, or if the exception is from Pydantic or a database library. For other logs, use
`multiline.start`.

Implementation:
A rule is a state machine whose state depends only on the lines of the current record, so reading from any record's
first line gives the same records.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Protocol

from moldau.connect.parsing.failures import EXCEPTION, GO_CRASH, RICH_TRACEBACK, severity_of_text
from moldau.connect.parsing.layouts import JAVA_HEADER
from moldau.connect.parsing.severity import PLAIN, without_colours

TEXT = "text"  # the state of a record that has no stack trace so far
_MATCHED = 1000  # characters of a line that decide

_JAVA_EXCEPTION = r"(?:[\w$]++\.)+[\w$]*(?:Exception|Error|Throwable|Failure)[\w$]*(?::|$)"
_JAVA_FRAME = r"\s+at \S+ ?\(|\s*\.\.\. \d+ (?:more|common frames omitted)"
_TRACEBACK = rf"Traceback \(most recent call last\):|Stack \(most recent call last\):|{RICH_TRACEBACK}"
_LONG_MESSAGE = r"(?:pydantic\w*|sqlalchemy|psycopg2?|asyncpg|django\.db)\.[\w.]+: "
_AFTER_EXCEPTION = r'\s|$|"""$|\[SQL: |\[parameters: |\(Background on this error|(?:DETAIL|HINT): '
_GROUP = r"\s*\+ Exception Group Traceback "
_CHAINED = r"During handling of the above exception, |The above exception was the direct cause "
_GOROUTINE = r"goroutine \d+ .*\[.*\]:$|runtime stack:$"
_GO_FRAME = r"\t|created by \S|[\w./*()\[\]{}%·,-]+\(.*\)$|\.\.\.(?:additional|\d+) frames elided|\[originating from "
_GO_END = r"exit status \d+$|(?:r\w{1,2}|[cfg]s|rflags|lr|sp|pc|fault) +0x[0-9a-f]+$|-----$"
_HAS_TIME = re.compile(r".{0,80}?\d:\d\d:\d\d")
_STRUCTURED = re.compile(r'\{"|[\w.@-]++=')

# By language: (the states in which it applies, a line's beginning, the next state). The first that fits counts.
_CONTINUATIONS: dict[str, Sequence[tuple[Sequence[str], str, str]]] = {
    "java": [
        ((TEXT, "message", "frames"), _JAVA_FRAME, "frames"),
        ((TEXT, "message", "frames"), r"\s*(?:Caused by|Suppressed|Wrapped by): ", "message"),
        ((TEXT, "message"), _JAVA_EXCEPTION, "message"),
        (("frames",), r"\s|$", "frames"),
        (("java_header",), r"[A-Z]+: ", TEXT),
        ((TEXT,), "$", TEXT),  # Spring Boot leaves a line empty before the exception
    ],
    "python": [
        ((TEXT, "python_chain"), _TRACEBACK, "python"),
        ((TEXT, "python_chain"), _GROUP, "python_end"),
        ((TEXT,), r"(?:future|task|handle|protocol|transport|socket): <", TEXT),  # asyncio's context
        ((TEXT,), r"[\w.]++(?<=RemoteTraceback): $", "python_chain"),
        (("python",), r'\s|$|> File "|[│╰]', "python"),
        (("python", "python_chain"), _LONG_MESSAGE, "python_message"),
        (("python", "python_chain"), r"[A-Za-z_][\w.<>]*(?:: |:?$)", "python_end"),
        (("python_end", "python_message"), _CHAINED, "python_chain"),
        (("python_end", "python_message"), r"Stack \(most recent call last\):", "python"),
        (("python_end",), rf"{_AFTER_EXCEPTION}|Call stack:$|(?:Message|Arguments): ['\"(]", "python_end"),
        (("python_message",), _AFTER_EXCEPTION, "python_message"),
        (("python_chain",), '$|"""$', "python_chain"),
    ],
    # Its frames can look like Java's, so the two share their states.
    "node": [
        ((TEXT, "message"), r"\s++at .*(?:\)|:\d+)(?: \{)?$", "frames"),
        (("node_source",), "", "message"),
        (("message",), EXCEPTION, "message"),
        (("message", "frames"), r"Node\.js v\d", TEXT),
        (("frames",), r"\s|$|\}$|Emitted 'error' event ", "frames"),
    ],
    "go": [
        ((TEXT, "go", "go_panic"), _GOROUTINE, "go"),
        (("go_panic",), r"\s|$|\[signal |PC=0x|signal arrived |panic: |fatal error: ", "go_panic"),
        (("go",), f"$|{_GO_FRAME}|{_GO_END}", "go"),
    ],
    "postgresql": [((TEXT,), r"\t", TEXT)],
}
# The first lines of a record that set a state other than TEXT, besides those that could also continue one.
_BEGINNINGS = {
    "java": [('Exception in thread "', "message"), (JAVA_HEADER.pattern, "java_header")],
    "python": [(r'  File ".*", line \d+$', "python"), ("Fatal Python error: ", "python_message")],
    "node": [(r"(?:node:\S+|(?:file:|/)\S+\.[cm]?[jt]s):\d+$", "node_source")],
    "go": [(rf"{GO_CRASH}|SIG[A-Z]+: ", "go_panic")],
    "postgresql": [],
}
LANGUAGES = tuple(_CONTINUATIONS)


class MultilineRule(Protocol):
    def first(self, line: str) -> str:
        """The state of a record that begins with `line`."""

    def next(self, state: str, line: str, first_line: str) -> str | None:
        """Return the state after `line` of the record that began with `first_line`, or None if a new one begins."""


class StartPattern:
    """A record begins with each line that `begins` accepts."""

    def __init__(self, begins: Callable[[str], object]) -> None:
        self._begins = begins

    def first(self, line: str) -> str:
        del line
        return TEXT

    def next(self, state: str, line: str, first_line: str) -> str | None:
        del first_line
        return None if self._begins(line) else state


class StackTraces:
    """A stack trace belongs to the line before it, unless it is that of a crash, which begins a record."""

    def __init__(self, languages: Sequence[str]) -> None:
        by_state: dict[str, list[tuple[str, str]]] = {TEXT: []}
        for language in sorted(languages, key=LANGUAGES.index):
            for states, pattern, after in _CONTINUATIONS[language]:
                for state in states:
                    by_state.setdefault(state, []).append((pattern, after))
        self._steps = {state: _Choice(choices) for state, choices in by_state.items()}
        self._first = _Choice([each for language in languages for each in _BEGINNINGS[language]] + by_state[TEXT])

    def first(self, line: str) -> str:
        return self._first.of(line) or TEXT

    def next(self, state: str, line: str, first_line: str) -> str | None:
        if (after := self._steps[state].of(line)) is not None or state == TEXT:
            return after
        is_in_message = state in ("message", "python_message") or (
            state == "python_end" and _HAS_TIME.match(first_line)
        )
        return state if is_in_message and not _is_log_line(line[:_MATCHED]) else None


def _is_log_line(line: str) -> bool:
    """Return whether a line is a logger's or begins a crash, so that it cannot be part of an exception's message."""
    return not line[:1].isspace() and bool(
        _HAS_TIME.match(line) or _STRUCTURED.match(line) or severity_of_text(line) != PLAIN
    )


class _Choice:
    """The state of the first pattern that matches, found with one search."""

    def __init__(self, choices: Sequence[tuple[str, str]]) -> None:
        # The group comes last, so that the search can skip a pattern by its first character.
        self._match = re.compile("|".join(f"(?:{pattern})()" for pattern, _ in choices)).match
        self._states = [state for _, state in choices]

    def of(self, line: str) -> str | None:
        found = self._match(without_colours(line) if "\x1b" in line else line, 0, _MATCHED)
        return None if found is None or found.lastindex is None else self._states[found.lastindex - 1]
