"""Runs a statement in a thread, so that the main thread can show progress and take Ctrl-C."""

from __future__ import annotations

import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait

import click

from moldau.sql import Database, Progress, Result

_QUIET_S = 1.0
_REFRESH_S = 0.1
_CLEAR_LINE = "\r\x1b[K"


def query_with_progress(database: Database, statement: str) -> Result:
    """Run a statement and return its result, showing its progress on a terminal.

    Ctrl-C cancels the statement. KeyboardInterrupt is raised only when the database is ready for the next statement.
    """
    started_s = time.monotonic()
    is_shown = False
    with ThreadPoolExecutor(1, "query") as executor:
        future = executor.submit(database.query, statement)
        try:
            while not wait([future], _REFRESH_S).done:
                if (elapsed_s := time.monotonic() - started_s) >= _QUIET_S and sys.stderr.isatty():
                    line = progress_line(database.progress, elapsed_s)[: shutil.get_terminal_size().columns - 1]
                    is_shown = True
                    click.echo(_CLEAR_LINE + line, err=True, nl=False)
        finally:
            while not future.done():  # keep cancelling, because a statement that has not started yet ignores it
                database.cancel()
                wait([future], _REFRESH_S)
            if is_shown:
                click.echo(_CLEAR_LINE, err=True, nl=False)
    return future.result()


def progress_line(progress: Progress, elapsed_s: float) -> str:
    parts = [f"{elapsed_s:.0f} s"]
    if progress.records or progress.total:
        share = f" ({min(100, 100 * progress.records // progress.total)}%)" if progress.total else ""
        parts += [f"{progress.records:,} records{share}", f"{progress.bytes / 1e6:,.0f} MB"]
    return f"{', '.join(parts)}; Ctrl-C cancels"
