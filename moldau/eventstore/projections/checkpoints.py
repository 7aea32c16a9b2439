"""The tables in which projections keep their checkpoints.

    moldau_projections           name | topic | position                      the live version of each view
    moldau_projection_versions   name | version | tables | topic | position   every version that has run

`topic` is the topic's id. In the first table, `/VERSION` follows the topic and the position unless the version is 1.
That stops a release without versions too: it compares the position before each write, and the topic when it starts.
In the second, `tables` is a JSON list of names, parents first, and `position` is NULL unless the version is in a build.
"""

from __future__ import annotations

from typing import NamedTuple

from sqlalchemy import Column, Connection, Integer, MetaData, String, Table, Text, select

from moldau.eventstore.errors import StoreError
from moldau.eventstore.positions import Position

REBUILDING = ""  # a checkpoint that means: the tables must be recreated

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


class CheckpointConflict(StoreError):
    """Another process runs the same view and advanced the checkpoint first. Nothing was changed."""


class Live(NamedTuple):
    """The version that readers see. `position` is None while its tables are recreated."""

    version: int
    topic: str
    position: Position | None


def read_live(connection: Connection, name: str) -> Live | None:
    columns = PROJECTIONS.c
    row = connection.execute(select(columns.topic, columns.position).where(columns.name == name)).first()
    if row is None:
        return None
    topic, _, version = row.topic.partition("/")
    offsets = row.position.partition("/")[0]
    return Live(int(version or 1), topic, None if offsets == REBUILDING else Position.parse(offsets))


def versioned(text: str, version: int) -> str:
    return text if version == 1 else f"{text}/{version}"


def position_text(position: Position) -> str:
    """The offsets only: the topic's id has a column of its own."""
    return str(Position(position.offsets))
