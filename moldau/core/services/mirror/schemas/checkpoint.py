"""Defines the record in which a mirror stores how far it has selected a tenant's schemas.

    {"keytype":"NOOP","subject":"moldau.mirror","magic":0}
        {"created_ms":5,"source_offset":9,"start_offset":4,"used_ids":[7],"positions":[["orders",0,120]],"key_ids":[2]}

It is the last record of each write to the tenant's `_schemas`. If a crash loses it, the next leader repeats that work.
The first write also begins with one, so that its records are never taken for a part of a raw copy.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass

import msgspec

from moldau.core.protocol.stored.schemas import encode
from moldau.core.services.mirror.schemas.schema_log import SchemaLog


@dataclass(frozen=True, slots=True)
class SelectionCheckpoint:
    """The progress of one mirror, which `created_ms` identifies."""

    created_ms: int
    source_offset: int = 0  # the source's `_schemas` was read up to here
    start_offset: int = -1  # from here on, the tenant's topic has only selected entries; -1 if it was never cleaned
    used_ids: tuple[int | str, ...] = ()
    positions: tuple[tuple[str, int, int], ...] = ()  # the topic, partition and offset up to which ids were collected
    key_ids: tuple[int | str, ...] = ()

    def encode(self) -> bytes:
        return encode(asdict(self))

    @classmethod
    def of(cls, held: SchemaLog, created_ms: int) -> SelectionCheckpoint:
        """Return a mirror's checkpoint in a tenant's topic. Without one, the topic is empty or a raw copy."""
        if held.checkpoint:
            stored = msgspec.json.decode(held.checkpoint, type=cls)
            if stored.created_ms == created_ms:
                return stored
        return cls(created_ms, source_offset=held.last_record + 1)
