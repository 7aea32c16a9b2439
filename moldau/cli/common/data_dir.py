"""The `--data-dir` option, its default and its check."""

from __future__ import annotations

import os

import click

VARIABLE = "MOLDAU_DATA_DIR"


def default_data_dir() -> str:
    """Return $XDG_DATA_HOME/moldau, or /var/lib/moldau for a user without a home directory."""
    base = os.environ.get("XDG_DATA_HOME") or os.path.expanduser("~/.local/share")
    return os.path.join("/var/lib" if base.startswith("~") else base, "moldau")


def check_data_dir(path: str) -> None:
    """Raise ConfigError if a directory's path contains a comma, because `log.dirs` is split at commas.

    A comma is accepted if the value looks like a list of directories: either every entry is an absolute path or an
    existing directory, or some entry already holds a broker's data.
    """
    if "," not in path:
        return
    from moldau.core.base.errors import ConfigError

    entries = [entry.strip() for entry in path.split(",") if entry.strip()]
    is_list = len(entries) > 1 and all(os.path.isabs(entry) or os.path.isdir(entry) for entry in entries)
    if not is_list and not any(os.path.exists(os.path.join(entry, "meta.properties")) for entry in entries):
        raise ConfigError(
            f"the data directory {path} has a comma, so the broker would read it as several paths: choose a path "
            "without a comma, or list several directories in the setting log.dirs"
        )


def _shown(path: str) -> str:
    """Return the path with the home directory abbreviated as ~."""
    home = os.path.expanduser("~")
    return "~" + path[len(home) :] if path.startswith(home + os.sep) else path


# The --data-dir option. Its value is None if neither the option nor its environment variable is set.
data_dir_option = click.option(
    "--data-dir",
    envvar=VARIABLE,
    type=click.Path(file_okay=False),
    metavar="DIR",
    help=f"The data directory.  [env: {VARIABLE}; default: {_shown(default_data_dir())}]",
)
