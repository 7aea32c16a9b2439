"""The interactive shell of `moldau sql`."""

from __future__ import annotations

import glob
import os
import sys
import time
import traceback
from contextlib import closing

from moldau.cli.common.errors import CliError, describe_error
from moldau.cli.common.invocation import with_invocation
from moldau.cli.common.output import message
from moldau.cli.common.sql_files import read_script
from moldau.cli.sql.completion import Completer
from moldau.cli.sql.line_editor import LineEditor
from moldau.cli.sql.runner import ScriptRunner
from moldau.sql.declarations.tokens import is_complete

_ROWS_SHOWN = 100
_MODES = ("table", "json", "ndjson", "csv")
_QUIT = (".quit", ".exit", ".q", "quit", "exit", "\\q")
_HELP = f"""\
A statement ends with a semicolon. Tab completes names, and Ctrl-C cancels.

.tables      List the topics, declared tables and views. DESCRIBE NAME; shows the columns of one.
.read FILE   Run the statements of a file.
.mode NAME   Set the output format: {", ".join(_MODES)}.
.maxrows N   Show up to N rows of a table, or all with 0. The default is {_ROWS_SHOWN}.
.help        Show this text.
.quit        Leave the shell, as Ctrl-D does."""


class Shell:
    """Reads SQL statements and dot commands from the terminal, and runs them."""

    def __init__(self, runner: ScriptRunner) -> None:
        self._runner = runner
        self._completer = Completer(runner.database)
        self._lines: list[str] = []  # the lines of the statement that is being typed
        self._rows_max = _ROWS_SHOWN if sys.stdout.isatty() else None

    def run(self) -> None:
        editor = LineEditor(self._complete)
        message(f"SQL on {self._runner.database.connection.bootstrap}. End a statement with ; or type .help")
        while True:
            try:
                text = self._read()
                if text is None or _word(text) in _QUIT:
                    return
                if text.strip():
                    editor.remember(text)
                    self._execute(text)
            except KeyboardInterrupt:
                message("\ncancelled")
            except BrokenPipeError:
                raise
            except (Exception, SystemExit) as error:  # noqa: BLE001 - a script's module may even exit
                _report(error)

    def _read(self) -> str | None:
        """Read lines until a statement or a shell command is complete. Return None at the end of the input."""
        self._lines, self._completer = [], Completer(self._runner.database)
        while True:
            prompt = "...> " if self._lines else "sql> "
            if not sys.stdout.isatty():  # prompt on standard error, to keep prompts out of redirected results
                sys.stderr.write(prompt)
                prompt = ""
            try:
                self._lines.append(input(prompt))
            # Treat these errors as the end of the input, except for invalid text.
            except (EOFError, OSError, ValueError, RuntimeError) as error:
                if isinstance(error, UnicodeDecodeError):
                    raise CliError("the line is not UTF-8 text; set the terminal's encoding to UTF-8") from None
                message("\nthe last statement was not run: it has no semicolon" if self._lines else "")
                return None
            text = "\n".join(self._lines)
            if text.lstrip().startswith((".", "\\")) or _word(text) in (*_QUIT, "help") or is_complete(text):
                return text

    def _execute(self, text: str) -> None:
        """Run a dot command, such as .tables, or SQL statements."""
        match text.strip().rstrip(";").split(maxsplit=1):
            case [word] if word.lower() in (".help", "help", "\\?"):
                message(_HELP)
            case [".tables"]:
                self._query("SHOW TABLES")
            case [".read", path]:
                self._query(read_script(os.path.expanduser(path.strip("'\""))), path)
            case [".mode", mode] if mode in _MODES:
                self._runner.output = mode
            case [".maxrows", number] if number.isdecimal():
                self._rows_max = min(int(number), 1 << 60) or None
            case [command, *_] if command.startswith((".", "\\")):
                raise CliError(f"{text.strip()} is not a valid command", hint=".help lists the commands")
            case _:
                self._query(text)

    def _query(self, text: str, file: str = "") -> None:
        """Run SQL statements, and print each result with its row count and duration."""
        started_s = time.monotonic()
        rows_max = self._rows_max if self._runner.output == "table" else None
        with self._runner.database.snapshot():
            for result in self._runner.results(text, file):
                with closing(result):
                    elapsed_s = time.monotonic() - started_s
                    count = result.row_count
                    self._runner.write(result, sys.stdout.buffer, rows_max)
                more = (
                    f"; the first {rows_max:,} are shown, .maxrows 0 shows all" if rows_max and count > rows_max else ""
                )
                message(f"({count:,} row{'' if count == 1 else 's'} in {elapsed_s:.2f} s{more})")
                started_s = time.monotonic()

    def _complete(self, before: str, word: str, after: str) -> list[str]:
        """Return the completions of `word`: file names after .read, dot commands, or SQL names."""
        if before.startswith(".read "):
            typed = os.path.expanduser(before.removeprefix(".read ").lstrip() + word)
            return [
                word + path[len(typed) :] + "/" * os.path.isdir(path) for path in glob.glob(f"{glob.escape(typed)}*")
            ]
        if not before.strip() and not word:
            return ["    "]  # at the start of a line, Tab indents
        if not before and not self._lines and word.startswith("."):
            return [line.split()[0] for line in _HELP.splitlines() if line.startswith(word)]
        return self._completer.matches("\n".join([*self._lines, before]), word, after)


def _report(error: BaseException) -> None:
    if isinstance(error, Exception) and (known := describe_error(error)):
        message(f"error: {known.message}" + (f"\nhint: {with_invocation(known.hint)}" if known.hint else ""))
    else:
        message("".join(traceback.format_exception(error)).rstrip())


def _word(text: str) -> str:
    """Normalize an input line for comparison with commands such as `quit`."""
    return text.strip().rstrip(";").lower()
