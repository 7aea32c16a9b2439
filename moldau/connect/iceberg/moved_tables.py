"""Detects a table whose SQL catalog was moved or copied together with its files.

Iceberg stores absolute paths, so such a catalog still refers to the files in the old place.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from moldau.core.base.errors import ConfigError

_ADVICE = (
    "An Iceberg table stores absolute paths, so it cannot be moved. Run the project in its old place. Or, to fill a "
    "new table from the topic, set another name in iceberg.tables and reset the connector's offsets"
)


def missing_files_error(table: str, error: FileNotFoundError) -> ConfigError:
    """Return the error for a table whose metadata file does not exist. pyiceberg's error names that file."""
    return ConfigError(f"the files of table {table} were moved or deleted ({error}). {_ADVICE}")


def require_original(table: str, metadata_location: str, folders: Iterable[Path]) -> None:
    """Raise ConfigError if one of the folders has a copy of the table, which its catalog does not refer to.

    The name of a metadata file has a random id, so another file of that name is a copy.
    """
    original = Path(metadata_location.removeprefix("file:"))
    if not original.is_absolute():
        return  # The table is in an object store.
    for folder in folders:
        for start in range(1, len(original.parts)):
            copy = folder.joinpath(*original.parts[start:])
            if copy.exists() and not copy.parent.samefile(original.parent):
                raise ConfigError(
                    f"table {table} was copied to {copy.parent.parent}, but the sink would still write to "
                    f"{original.parent.parent}. {_ADVICE}"
                )
