"""Reads the SQL files that commands name."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from moldau.cli.common.errors import CliError, Exit
from moldau.core.base.text import decode_text


def is_sql_file(program: str) -> bool:
    """Return whether a PROGRAM argument names a SQL file. A Python MODULE:NAME may end with `.sql` too."""
    return program.lower().endswith(".sql") and (":" not in program or os.path.isfile(program))


def program_id(program: str) -> str:
    """Return a program's identity independent of the current folder: an absolute SQL path, or MODULE:NAME."""
    return os.path.abspath(program) if is_sql_file(program) else program


def read_script(path: str) -> str:
    """Return the text of a SQL file, and make the modules beside it importable for CREATE FUNCTION.

    Raise CliError if the file cannot be read.
    """
    try:
        content = Path(path).read_bytes()
    except OSError as error:
        raise CliError(f"{path}: {error.strerror}", code=Exit.USAGE) from None
    search_modules_in(os.curdir, os.path.dirname(path))
    return decode_script(content, path)


def decode_script(content: bytes, name: str) -> str:
    text = decode_text(content, name).removesuffix("\x1a")  # DOS tools end a file with Ctrl-Z
    return text if "\n" in text else text.replace("\r", "\n")


def search_modules_in(*folders: str) -> None:
    """Append folders to `sys.path`.

    They come last, so that a file such as `numbers.py` cannot replace a module that DuckDB imports later.
    """
    for folder in map(os.path.abspath, folders):
        if folder not in sys.path:
            sys.path.append(folder)
