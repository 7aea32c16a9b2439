"""Writes the files of a new project."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

import click

from moldau.cli.common.errors import CliError


def write_project(directory: Path, files: Mapping[str, bytes], hint: str) -> None:
    """Write all files of a new project, or none. If a file already exists, raise CliError with `hint`."""
    if existing := [name for name in files if os.path.lexists(directory / name)]:
        raise CliError(f"{directory.absolute()} already contains {', '.join(existing)}; nothing was written", hint=hint)
    written: list[Path] = []
    try:
        for name, content in files.items():
            path = directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("xb") as file:
                written.append(path)
                file.write(content)
    except OSError as error:
        for path in written:
            path.unlink()
        raise CliError(f"cannot write {error.filename or directory}: {error.strerror}") from None
    click.echo(f"Wrote {', '.join(files)} to {directory.absolute()}")
