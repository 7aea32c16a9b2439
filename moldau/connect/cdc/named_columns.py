"""Stops the task if a migration makes a column name in the settings obsolete.

Masks, exclusions and `message.key.columns` select columns by name. After a column or its table is renamed, such a
setting may no longer match. Hidden values would then be published, or different rows would get the same key.

A column is called *hidden* here if a setting masks, truncates or excludes it.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence, Set
from itertools import product

from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.names import TableId
from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.connect")

_ADD_NAME = "Add the new name to that setting, and keep the old one until the connector has caught up"


def require_current_names(
    connector: CaptureSource, table: TableId, steps: Mapping[str, str | None], key: Sequence[str]
) -> None:
    """Check that the settings still cover a table's columns after some were renamed or dropped.

    Call this before any record has the new columns.

    Args:
        connector: The connector with the settings.
        table: The altered table.
        steps: The new name of each renamed column, and None for each dropped one.
        key: The columns of the records' keys from now on.

    Raises:
        ConfigError: Hidden values would be published, or different rows would get the same key.
    """
    for old, new in steps.items():
        is_chosen = bool(connector.message_key(table, [old], ()))
        if new is None:
            if is_chosen and old not in key and connector.message_key(table, key, ()):
                raise ConfigError(
                    f"the column {table}.{old} of message.key.columns was dropped, so rows may share a key. "
                    "Remove it from that setting, and list columns that identify a row"
                )
            continue
        if is_chosen and new not in key:
            raise ConfigError(f"the column {table}.{old} of message.key.columns was renamed to {new}. {_ADD_NAME}")
        require_hidden(connector, f"{table}.{old}", f"{table}.{new}")
        if connector.columns.include.match(f"{table}.{old}") and not connector.columns.match(f"{table}.{new}"):
            logger.warning(
                "%s: the column %s.%s of column.include.list was renamed to %s, so sinks no longer get its values. "
                "Add the new name to that setting",
                connector.name,
                table,
                old,
                new,
            )


def require_no_successor(connector: CaptureSource, table: TableId, before: Set[str], after: Set[str]) -> None:
    """Raise ConfigError if a masked or excluded column has disappeared, and an unprotected column has appeared.

    The new column may be the old one under a new name. This check is needed because the database's log does not show
    every rename.
    """
    for old, new in product(sorted(before - after), sorted(after - before)):
        if setting := uncovered(connector, f"{table}.{old}", f"{table}.{new}"):
            raise ConfigError(
                f"the column {table}.{old} of {setting} is gone, and may have been renamed to {new}. Add "
                f"{table}.{new} to that setting. If it was not a rename, undo this once the connector has caught up"
            )


def require_no_hidden_key(connector: CaptureSource, table: TableId, added: Iterable[str]) -> None:
    """Raise ConfigError if a masked or excluded column was added to the key, which would publish its values.

    A column that the user has named in `message.key.columns` is allowed. Strict masks are left to `key_masks`.
    """
    for column in added:
        name = f"{table}.{column}"
        is_masked = not connector.has_strict_masks and any(
            rule.hides and rule.columns.match(name) for rule in connector.masks
        )
        if (is_masked or not connector.columns.match(name)) and not connector.message_key(table, [column], ()):
            raise ConfigError(
                f"the masked or excluded column {name} has become a part of the key, so its values would be published. "
                "Set message.key.columns to other unique columns, or to the new key's columns to allow publishing"
            )


def require_hidden(connector: CaptureSource, old: str, new: str) -> None:
    """Raise ConfigError if the settings hide a column under its old name, but not under its new one.

    Both names have the form SCHEMA.TABLE.COLUMN, so the check also covers a renamed table.
    """
    if setting := uncovered(connector, old, new):
        raise ConfigError(
            f"the column {old} of {setting} was moved or copied to {new}, so its values would be published. "
            f"{_ADD_NAME}. If only a migration uses the table, exclude it. To publish the values, remove the old name"
        )


def uncovered(connector: CaptureSource, name: str, other: str) -> str | None:
    """Return the setting that masks or excludes the column `name`, if the column `other` lacks such protection.

    Return None if `name` is not protected, or if both columns are.
    """
    is_shown = connector.columns.match(other) and not _hidden_by(connector, other)
    return _hidden_by(connector, name) if is_shown else None


def _hidden_by(connector: CaptureSource, name: str) -> str | None:
    """Return the name of the setting that excludes or masks a column, or None."""
    if connector.columns.exclude.match(name):
        return "column.exclude.list"
    # Do not show a mask's full name, because it may contain a salt.
    return "column.mask.* or column.truncate.*" if any(rule.columns.match(name) for rule in connector.masks) else None
