"""Defines the tables in which projections keep their checkpoints, inside the view's database.

    moldau_projections           name | topic | position                      the live version of each view
    moldau_projection_versions   name | version | tables | topic | position   every version that has run
    moldau_projection_lineage    name | version | revision | lineage          see `lineage.py`
    moldau_projection_parked     name | version | the event's place | ...     see `parked_rows.py`

`topic` holds the topic's id. If a view's version is 2 or higher, `moldau_projections` stores both `topic` and
`position` with the version as a suffix, such as `/2`. This suffix protects the view from old Moldau releases that do
not support versions. Those releases check `topic` at startup and `position` before each write, and stop if they do not
recognize the value.

In `moldau_projection_versions`, `tables` is a JSON list of table names. Each table comes after the tables that it
references. `position` is set only while that version is being built.

Two special values can replace the topic's id. `events-lost` means that the view's version must be rebuilt.
`see-lineage` means that the version reads several event stores or has parked events. With either value, the position
ends in `/VERSION` even for version 1, and Moldau releases before 0.4 stop.
"""

from __future__ import annotations

from typing import NamedTuple

from sqlalchemy import BigInteger, Column, Connection, Integer, MetaData, String, Table, Text, select

from moldau.eventstore.errors import EventsLost, StoreError
from moldau.eventstore.positions import Position

REBUILDING = ""  # stored as the position until the view's tables have been recreated
LOST = "events-lost"
REBUILD_COMMAND = "`moldau eventstore project MODULE:PROJECTION MODULE:STORE --database URL --rebuild --once`"
HOW_TO_REBUILD = f"rebuild it with {REBUILD_COMMAND} or run(rebuild=True), or raise its version to avoid downtime"

_METADATA = MetaData()
PROJECTIONS = Table(
    "moldau_projections",
    _METADATA,
    Column("name", String(200), primary_key=True),
    Column("topic", String(40), nullable=False),
    Column("position", String(4000), nullable=False),
)
VERSIONS = Table(
    "moldau_projection_versions",
    _METADATA,
    Column("name", String(200), primary_key=True),
    Column("version", Integer, primary_key=True, autoincrement=False),
    Column("tables", Text, nullable=False),
    Column("topic", String(40)),
    Column("position", Text),
)
LINEAGE = Table(
    "moldau_projection_lineage",
    _METADATA,
    Column("name", String(200), primary_key=True),
    Column("version", Integer, primary_key=True, autoincrement=False),
    Column("revision", String(32), nullable=False),
    Column("lineage", Text().with_variant(Text(2**24), "mysql", "mariadb"), nullable=False),
)
PARKED = Table(
    "moldau_projection_parked",
    _METADATA,
    Column("name", String(200), primary_key=True),
    Column("version", Integer, primary_key=True, autoincrement=False),
    Column("topic_id", String(40), primary_key=True),
    Column("event_partition", Integer, primary_key=True, autoincrement=False),
    Column("event_offset", BigInteger, primary_key=True, autoincrement=False),
    Column("topic", String(249), nullable=False),
    Column("stream", Text().with_variant(Text(collation="utf8mb4_bin"), "mysql", "mariadb"), nullable=False),
    Column("stream_version", BigInteger, nullable=False),
    Column("type", Text, nullable=False),
    Column("error", Text, nullable=False),
    Column("attempts", Integer, nullable=False),
    Column("time_ms", BigInteger, nullable=False),
    Column("requested", String(10), nullable=False),
)


class CheckpointConflict(StoreError):
    """Another process runs the same view and advanced the checkpoint first. Nothing was changed."""


class ViewOutdated(StoreError):
    """The view does not fit the current code, and a rebuild would repair that."""


Checkpoint = tuple[str, Position]  # the values of the columns `topic` and `position`


class Live(NamedTuple):
    """The version of a view that readers see. `position` is None while the view's tables are being recreated."""

    version: int
    topic: str
    position: Position | None


def read_live(connection: Connection, name: str) -> Live | None:
    """Return the live version of a view and its checkpoint, or None if the view has never run."""
    columns = PROJECTIONS.c
    row = connection.execute(select(columns.topic, columns.position).where(columns.name == name)).first()
    if row is None:
        return None
    topic, _, version = row.topic.partition("/")
    offsets = row.position.partition("/")[0]
    return Live(int(version or 1), topic, None if offsets == REBUILDING else Position.parse(offsets))


def lost_events(view: str, cause: object = "its store has lost events, perhaps in a restore") -> EventsLost:
    return EventsLost(
        f"the view {view} was built from events that no longer exist: {HOW_TO_REBUILD} ({cause}). With `moldau up`, "
        "add --set projections.NAME.rebuild-if-lost=true"
    )


def versioned(text: str, version: int) -> str:
    """Append `/VERSION` to a checkpoint value, except for version 1."""
    return text if version == 1 else f"{text}/{version}"


def position_text(position: Position) -> str:
    """Return a position's offsets as text, without the topic id, which has its own column."""
    return str(Position(position.offsets))
