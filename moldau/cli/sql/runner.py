"""Runs the statements of scripts one by one, and writes their results."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from typing import BinaryIO

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.output import message, printable
from moldau.cli.sql.formulas import warn_of_formulas
from moldau.cli.sql.outputs import write_result
from moldau.cli.sql.progress import query_with_progress
from moldau.sql import ClusterError, Database, QueryError, Result
from moldau.sql.declarations.tokens import split_statements
from moldau.sql.side_effects import copy_targets
from moldau.sql.tables import quoted

_WITH_ONE_RESULT = ("json", "csv", "parquet")


class ScriptRunner:
    """Runs SQL statements and writes their results.

    With `strict`, it is an error if a record is unreadable, or is deleted during the scan.
    """

    def __init__(self, database: Database, output: str, *, strict: bool = False, escape_formulas: bool = False) -> None:
        self.database = database
        self.output = output
        self._strict = strict
        self._escape_formulas = escape_formulas

    def results(self, text: str, file: str = "") -> Iterator[Result]:
        """Run the statements, print their warnings, and yield each query's result. The caller closes the results."""
        for statement in split_statements(text):
            try:
                result = query_with_progress(self.database, statement)
            except ClusterError as error:  # raise the underlying error, which has a better hint and exit code
                raise error.__cause__ or error from None
            except QueryError as error:
                raise CliError(_with_place(str(error), statement, file)) from error
            for warning in result.warnings:
                message(f"warning: {printable(warning)}")
            for target in [] if result.is_query else copy_targets(statement):
                warn_of_formulas(os.path.expanduser(target), "use --to FILE --escape-formulas instead of COPY")
            if self._strict and (result.is_incomplete or any(result.unreadable.values())):
                result.close()
                raise CliError("some records were not read; without --strict they are skipped", code=Exit.CHECK_FAILED)
            if result.is_query:
                yield result
            else:
                result.close()

    def write(self, result: Result, file: BinaryIO, rows_max: int | None = None) -> None:
        [(zone,)] = self.database.duckdb.execute("SELECT current_setting('TimeZone')").fetchall()
        write_result(result, self.output, file, zone, rows_max, escape_formulas=self._escape_formulas)
        file.flush()

    def run_all(self, scripts: Sequence[tuple[str, str]], path: str | None) -> None:
        """Run scripts, given as pairs of text and file name, and write their results to `path` or standard output.

        If the scripts contain no query, the rows of their materialized views are written instead. No result is written
        unless all statements succeed.
        """
        snapshot = self.database.snapshot("\n".join(text for text, _ in scripts))
        with _destination(path) as file, snapshot, ExitStack() as stack:
            results = [stack.enter_context(closing(result)) for script in scripts for result in self.results(*script)]
            views = [] if results else self.database.declarations.materialized_views
            count = len(results or views)
            if count > 1 and self.output in _WITH_ONE_RESULT:
                hint = f'add a query such as "FROM {views[0]}"' if views else "COPY (QUERY) TO 'FILE' writes the others"
                raise CliError(f"there are {count} results, but {self.output} allows one", hint=hint, code=Exit.USAGE)
            if path and not count:
                raise CliError(f"there is no query whose result could be written to {path}", code=Exit.USAGE)
            for view in views:
                results += [stack.enter_context(closing(result)) for result in self.results(f"FROM {quoted(view)}")]
            for index, result in enumerate(results):
                if self.output == "table":
                    file.write((("\n" if index else "") + (f"{views[index]}:\n" if views else "")).encode())
                self.write(result, file)


def _with_place(reason: str, statement: str, file: str) -> str:
    """Prefix an error message with the statement's file and line, if it comes from a file.

    Control characters are escaped, because the message may quote records.
    """
    reason = "\n".join(map(printable, reason.replace("\t", " ").split("\n")))
    if not file:
        return reason
    line = len(statement) - len(statement.lstrip("\n")) + 1
    return f"{file}, {reason}" if reason.startswith("line ") else f"{file}, line {line}: {reason}"


@contextmanager
def _destination(path: str | None) -> Iterator[BinaryIO]:
    """Yield the stream for the results. A regular file is replaced only if the block succeeds."""
    if path is None or path == "-":
        yield sys.stdout.buffer
    elif os.path.exists(path) and not os.path.isfile(path):  # a pipe or a device
        with open(path, "wb") as file:
            yield file
    else:
        target = os.path.realpath(path)
        try:
            folder = tempfile.TemporaryDirectory(prefix=".moldau-", dir=os.path.dirname(target))
        except OSError as error:
            raise CliError(f"cannot write {path}: {error.strerror}") from None
        with folder:
            with open(os.path.join(folder.name, "result"), "wb") as file:
                yield file
            if os.path.exists(target):
                shutil.copymode(target, file.name)
            os.replace(file.name, target)
