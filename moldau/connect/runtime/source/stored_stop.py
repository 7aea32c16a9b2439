"""Remembers that a source has stopped permanently, so that a restart does not make it continue.

The stop is stored with the source offsets, under a special source partition. It applies until a user resets or alters
the offsets, or configures the source to read another server.
"""

from __future__ import annotations

import hashlib

import msgspec

from moldau.connect.connector import SourceConnector, StoredStop
from moldau.connect.records import Partition, Position, Positions

PARTITION: Partition = {"moldau": "stop"}


def stop_position(stop: StoredStop, source: SourceConnector, positions: Positions) -> Position:
    """Return the offset value that records a permanent stop of the source at these positions."""
    return {"reason": str(stop), "checksum": _checksum(source, positions)}


def standing_stop(source: SourceConnector, positions: Positions) -> StoredStop | None:
    """Return the permanent stop that an earlier run has stored, or None.

    The stop is ignored if the offsets or the source's server have changed since then.
    """
    stored = positions.get(PARTITION)
    if stored is None or stored.get("checksum") != _checksum(source, positions):
        return None
    return StoredStop(str(stored.get("reason")))


def rewound_positions(source: SourceConnector, positions: Positions) -> list[tuple[Partition, Position | None]]:
    """Return the offset changes that make a source read all its input again.

    They also delete any stored error that keeps the source stopped.
    """
    return [(partition, None if partition == PARTITION else source.rewound_position(at)) for partition, at in positions]


def _checksum(source: SourceConnector, positions: Positions) -> str:
    offsets = sorted(msgspec.json.encode(pair, order="sorted") for pair in positions if pair[0] != PARTITION)
    return hashlib.sha256(b"\n".join([source.stop_scope.encode(), *offsets])).hexdigest()[:16]
