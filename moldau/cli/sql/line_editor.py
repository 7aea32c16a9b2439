"""Adds line editing, history and completion to the SQL shell, if the module `readline` is available."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any

from moldau.cli.sql.completion import WORD_DELIMITERS

HISTORY_VARIABLE = "MOLDAU_SQL_HISTORY"
HISTORY_MAX = 1000  # statements

_SECRET = re.compile(r"\bsecret\b|password|secret_access|://[^/\s]*:[^/\s]*@", re.IGNORECASE)


class History:
    """The SQL shell's history file, with one JSON string for each statement. Several shells can share it."""

    def __init__(self) -> None:
        state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
        default = os.devnull if state.startswith("~") else os.path.join(state, "moldau", "sql_history")
        self._path = Path(os.environ.get(HISTORY_VARIABLE, default) or os.devnull)

    def load(self) -> list[str]:
        """Return the most recent statements, and trim the file if it has grown too long."""
        statements = []
        with suppress(OSError):
            lines = self._path.read_bytes().splitlines(keepends=True)
            for line in lines[-HISTORY_MAX:]:
                with suppress(ValueError):
                    statements.append(str(json.loads(line)))
            if len(lines) > 2 * HISTORY_MAX and statements:
                self._path.write_bytes(b"".join(lines[-HISTORY_MAX:]))
        return statements

    def append(self, statement: str) -> None:
        """Save a statement, unless it starts with a space or may contain a secret."""
        if statement.startswith(" ") or _SECRET.search(statement):
            return
        with suppress(OSError):  # ignore write errors, so that the shell works in a read-only container
            self._path.parent.mkdir(parents=True, exist_ok=True)
            with open(self._path, "a", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
                file.write(json.dumps(statement) + "\n")


class LineEditor:
    """Adds history and tab completion to `input`.

    `complete` is called with the text before the word at the cursor, the word, and the text after it.
    """

    def __init__(self, complete: Callable[[str, str, str], list[str]]) -> None:
        """Set up the SQL shell's history and tab completion, if readline is available."""
        self._complete = complete
        self._matches: list[str] = []
        self._history = History()
        self._last = ""
        try:
            self._readline: Any = import_module("readline")
        except ImportError:
            self._readline = None
            return
        self._readline.set_auto_history(False)
        self._readline.set_completer(self._match)
        self._readline.set_completer_delims(WORD_DELIMITERS)
        is_libedit = "libedit" in (self._readline.__doc__ or "")  # macOS has libedit instead of GNU readline
        self._readline.parse_and_bind("bind ^I rl_complete" if is_libedit else "tab: complete")
        if not is_libedit:
            self._readline.parse_and_bind("set enable-bracketed-paste on")  # a pasted tab must not trigger completion
        for statement in self._history.load():
            self._readline.add_history(statement)

    def remember(self, statement: str) -> None:
        if self._readline is not None and statement != self._last:
            self._last = statement
            self._readline.add_history(statement)
            self._history.append(statement)

    def _match(self, word: str, index: int) -> str | None:
        """Return the completion of `word` at `index`, or None after the last one, as readline expects."""
        if index == 0:
            line = self._readline.get_line_buffer()
            self._matches = self._complete(
                line[: self._readline.get_begidx()], word, line[self._readline.get_endidx() :]
            )
        return self._matches[index] if index < len(self._matches) else None
