"""Gives a new connector a slot and a publication of its own, and keeps the setup of a connector that has offsets.

`moldau.own.setup` applies only at the first start. The offset then records the choice, because another slot would lose
changes, and another publication could change the names of topics.
"""

from __future__ import annotations

import hashlib
import logging
import re

from moldau.connect.cdc.postgresql.connections import Connection
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.cdc.postgresql.setup.repairs import GUARDED
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.records import Position

logger = logging.getLogger("moldau.connect")

_FIELD = "moldau_setup"
_PREFIX_CHARACTERS = 40  # the prefix is shortened, because a name has at most 63 bytes
_IDLE_SLOT = "SELECT FROM pg_replication_slots WHERE slot_name = %s AND database = current_database() AND NOT active"
_IS_USED = """
SELECT FROM pg_publication WHERE pubname = %(name)s
UNION ALL SELECT FROM pg_replication_slots WHERE slot_name = %(name)s
"""
_COMMENT = "SELECT obj_description(oid, 'pg_publication') FROM pg_publication WHERE pubname = %s"


def own_name(settings: PostgresSettings) -> str:
    """Return the name of a connector's own slot and publication.

    The name is not random, so a start that stores no offset leaves no unused slot behind. It depends on the database,
    because all databases of a server share the names of slots.
    """
    prefix = re.sub("[^a-z0-9]", "_", settings.prefix.lower())[:_PREFIX_CHARACTERS]
    digest = hashlib.sha256(f"{settings.database}\n{settings.name}\n{settings.prefix}".encode()).hexdigest()[:8]
    return f"moldau_{prefix}_{digest}"


def choose_setup(settings: PostgresSettings, position: Position | None) -> None:
    """Apply the setup that the stored offset records. Without an offset, follow `moldau.own.setup`."""
    if position is None:
        if settings.wants_own_setup:
            settings.use_own_setup(own_name(settings), own_name(settings))
    elif _FIELD in position:
        settings.use_own_setup(*unpack(position[_FIELD], tuple[str, str]))


def find_setup(connection: Connection, settings: PostgresSettings) -> None:
    """Apply the setup that the database shows. This serves previews and comparisons, which read no offsets."""
    name = own_name(settings)
    publication = connection.execute(_COMMENT, [settings.publication]).fetchone()
    is_own = settings.wants_own_setup if publication is None else publication == (GUARDED,)
    if is_own or connection.execute(_IS_USED, {"name": name}).rowcount:
        settings.use_own_setup(name, name)


def setup_position(settings: PostgresSettings) -> Position:
    """Return the fields that record the connector's setup in its offset."""
    return {_FIELD: pack([settings.slot, settings.publication])} if settings.has_own_setup else {}


def warn_of_idle_slot(connection: Connection, settings: PostgresSettings) -> None:
    """Warn if the slot with the default name is idle. This connector may have used it before a reset."""
    shared = PostgresSettings.slot.default
    if settings.slot == own_name(settings) and connection.execute(_IDLE_SLOT, [shared]).rowcount:
        logger.warning(
            "%s starts with the new slot %s. The slot %s is idle, and makes the WAL grow. If no connector needs it, "
            "run: SELECT pg_drop_replication_slot('%s');",
            settings.name,
            settings.slot,
            shared,
            shared,
        )
