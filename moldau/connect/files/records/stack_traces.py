"""Multiline rules decide whether a line continues the record before it.

- `java` keeps together the exception, its frames, `Caused by:` and `Suppressed:`. It adds empty lines to the record
  before them.
- `python` keeps together the traceback, its exception, chained exceptions and exception groups.
- `go` keeps together a panic or fatal error and the dump of all goroutines.

A crash (`Exception in thread`, `panic:`) begins its own record. A record may span a rotation.

A further line of an exception's message begins a new record, unless it is indented. If your messages have such lines,
use `multiline.start`.

Implementation:
A rule is a state machine whose state depends only on the lines of the current record, so reading from any record's
first line gives the same records.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Protocol

TEXT = "text"  # the state of a record that has no stack trace so far
_MATCHED = 1000  # characters of a line that decide

_JAVA_EXCEPTION = r"(?:[\w$]+\.)+[\w$]*(?:Exception|Error|Throwable|Failure)[\w$]*(?::|$)"
_JAVA_FRAME = r"\s+at \S+ ?\(|\s*\.\.\. \d+ (?:more|common frames omitted)|\s*(?:Caused by|Suppressed|Wrapped by): "
_TRACEBACK = r"Traceback \(most recent call last\):|Stack \(most recent call last\):"
_GROUP = r"\s*\+ Exception Group Traceback "
_CHAINED = r"During handling of the above exception, |The above exception was the direct cause "
_GOROUTINE = r"goroutine \d+ .*\[.*\]:$|runtime stack:$"
_GO_FRAME = r"\t|created by \S|[\w./*()\[\]{}%·,-]+\(.*\)$|\.\.\.(?:additional|\d+) frames elided|\[originating from "
_GO_END = r"exit status \d+$|(?:r\w{1,2}|[cfg]s|rflags|lr|sp|pc|fault) +0x[0-9a-f]+$|-----$"

# By language: (the states in which it applies, a line's beginning, the next state). The first that fits counts.
_CONTINUATIONS = {
    "java": [
        ((TEXT, "java"), _JAVA_FRAME, "java"),
        ((TEXT,), _JAVA_EXCEPTION, "java"),
        (("java",), r"\s|$", "java"),
        ((TEXT,), "$", TEXT),  # Spring Boot leaves a line empty before the exception
    ],
    "python": [
        ((TEXT, "python_chain"), _TRACEBACK, "python"),
        ((TEXT, "python_chain"), _GROUP, "python_end"),
        (("python",), r"\s", "python"),
        (("python", "python_chain"), r"[A-Za-z_][\w.<>]*(?:: |:?$)", "python_end"),
        (("python_end",), _CHAINED, "python_chain"),
        (("python_end",), r"Stack \(most recent call last\):", "python"),
        (("python_end",), r"\s|$|\[SQL: |\[parameters: |\(Background on this error|(?:DETAIL|HINT): ", "python_end"),
        (("python_chain",), "$", "python_chain"),
    ],
    "go": [
        ((TEXT, "go", "go_panic"), _GOROUTINE, "go"),
        (("go_panic",), r"\s|$|\[signal |PC=0x|signal arrived |panic: |fatal error: ", "go_panic"),
        (("go",), f"$|{_GO_FRAME}|{_GO_END}", "go"),
    ],
}
# The first lines of a record that set a state other than TEXT, besides those that could also continue one.
_BEGINNINGS = {
    "java": [('Exception in thread "', "java")],
    "python": [],
    "go": [(r"panic: |fatal error: |SIG[A-Z]+: |unexpected fault address ", "go_panic")],
}
LANGUAGES = tuple(_CONTINUATIONS)


class MultilineRule(Protocol):
    def first(self, line: str) -> str:
        """The state of a record that begins with `line`."""

    def next(self, state: str, line: str) -> str | None:
        """The state after `line`; None if it begins a new record."""


class StartPattern:
    """A record begins with each line that `begins` accepts."""

    def __init__(self, begins: Callable[[str], object]) -> None:
        self._begins = begins

    def first(self, line: str) -> str:
        del line
        return TEXT

    def next(self, state: str, line: str) -> str | None:
        return None if self._begins(line) else state


class StackTraces:
    """A stack trace belongs to the line before it, unless it is that of a crash, which begins a record."""

    def __init__(self, languages: Sequence[str]) -> None:
        by_state: dict[str, list[tuple[str, str]]] = {TEXT: []}
        for language in languages:
            for states, pattern, after in _CONTINUATIONS[language]:
                for state in states:
                    by_state.setdefault(state, []).append((pattern, after))
        self._steps = {state: _Choice(choices) for state, choices in by_state.items()}
        self._first = _Choice([each for language in languages for each in _BEGINNINGS[language]] + by_state[TEXT])

    def first(self, line: str) -> str:
        return self._first.of(line) or TEXT

    def next(self, state: str, line: str) -> str | None:
        return self._steps[state].of(line)


class _Choice:
    """The state of the first pattern that matches, found with one search."""

    def __init__(self, choices: Sequence[tuple[str, str]]) -> None:
        self._match = re.compile("|".join(f"({pattern})" for pattern, _ in choices)).match
        self._states = [state for _, state in choices]

    def of(self, line: str) -> str | None:
        found = self._match(line, 0, _MATCHED)
        return None if found is None or found.lastindex is None else self._states[found.lastindex - 1]
