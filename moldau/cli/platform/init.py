"""`moldau init`: copies one of the projects in `templates/` into a directory."""

from __future__ import annotations

import os
import shlex
from importlib.util import find_spec
from pathlib import Path

import click

from moldau.cli.common.invocation import command_prefix, python_command
from moldau.cli.common.output import message
from moldau.cli.common.project_files import write_project
from moldau.cli.platform.missing_extras import not_installed
from moldau.core.base.extras import install_command

TEMPLATES = Path(__file__).with_name("templates")
# The extras that each project needs.
PROJECT_EXTRAS = {
    "logs": ("streams", "connect", "console"),
    "streams": ("streams", "connect", "console"),
    "events": ("eventstore", "console"),
}


@click.command()
@click.argument("kind", type=click.Choice(list(PROJECT_EXTRAS)))
@click.argument("directory", required=False, type=click.Path(file_okay=False, path_type=Path))
def init(kind: str, directory: Path | None) -> None:
    """Write a small working project, with a platform.toml for `moldau up` and a test.

    DIRECTORY is created if needed; the default is the current one. An existing README.md or .gitignore is kept. If any
    other file of the project exists, nothing is written.

    \b
      KIND     PROJECT                                      EXTRAS THAT IT NEEDS
      logs     log files, parsed and counted, into SQLite   streams, connect, console
      streams  a producer, and a program with a window      streams, connect, console
      events   an event store with commands and a SQL view  eventstore, console

    \b
    Example:
      moldau init logs my-logs
    """
    directory = directory or Path()
    files = _project_files(kind)
    # Keep the user's versions of these two files. The project works without the template's versions.
    kept = [name for name in (".gitignore", "README.md") if os.path.lexists(directory / name)]
    files = {name: content for name, content in files.items() if name not in kept}
    write_project(directory, files, f"name a new directory: `moldau init {kind} my-{kind}`")
    for name in kept:
        message(f"{name} exists and was not changed" + ("; add data/ to it" if name == ".gitignore" else ""))
    _print_next_steps(kind, directory)


def _project_files(kind: str) -> dict[str, bytes]:
    """Return the content of each file of a project template, by its path in the project."""
    folder = TEMPLATES / kind
    paths = [
        path for path in folder.rglob("*") if path.is_file() and "__pycache__" not in path.parts[len(folder.parts) :]
    ]
    files = {path.relative_to(folder).as_posix(): path.read_bytes() for path in sorted(paths)}
    return {**files, ".gitignore": b"data/\n__pycache__/\n.pytest_cache/\n"}


def _print_next_steps(kind: str, directory: Path) -> None:
    """Print the user's next commands: install missing extras, run the new project, and test it."""
    moves = directory.resolve() != Path.cwd()
    moldau = command_prefix(anywhere=moves)
    python = python_command(anywhere=moves)
    missing = not_installed(PROJECT_EXTRAS[kind])
    verdict = f"Missing: {', '.join(missing)}." if missing else "All are installed."
    click.echo(f"It needs the extras {', '.join(PROJECT_EXTRAS[kind])}. {verdict}")
    steps = [(install_command(*missing), "install the missing extras")] if missing else []
    steps += [] if find_spec("pytest") else [(f"{python} -m pip install pytest", "for the test")]
    steps += [(f"cd {shlex.quote(str(directory))}", "")] if moves else []
    steps += [
        (f"{moldau} up", "run it; open the console's address to see the pipeline"),
        (f"{moldau} up --once", "or process the sample input, show the results and exit"),
        (f"{python} report.py", "show the results while it runs"),
        (f"{python} -m pytest", "run the test"),
    ]
    click.echo("\nNext:")
    width = max(len(command) for command, _ in steps[-4:])
    for command, remark in steps:
        click.echo(f"  {command:{width}}  # {remark}" if remark else f"  {command}")
