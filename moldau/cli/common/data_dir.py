"""The `--data-dir` option and its default."""

from __future__ import annotations

import os

import click

VARIABLE = "MOLDAU_DATA_DIR"


def default_data_dir() -> str:
    """$XDG_DATA_HOME/moldau, usually ~/.local/share/moldau; /var/lib/moldau for a user without a home directory."""
    base = os.environ.get("XDG_DATA_HOME") or os.path.expanduser("~/.local/share")
    return os.path.join("/var/lib" if base.startswith("~") else base, "moldau")


def _shown(path: str) -> str:
    home = os.path.expanduser("~")
    return "~" + path[len(home) :] if path.startswith(home + os.sep) else path


# None if neither the option nor the variable is set.
data_dir_option = click.option(
    "--data-dir",
    envvar=VARIABLE,
    type=click.Path(file_okay=False),
    metavar="DIR",
    help=f"The data directory.  [env: {VARIABLE}; default: {_shown(default_data_dir())}]",
)
