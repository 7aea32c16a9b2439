"""The event that announces a deleted stream."""

from __future__ import annotations

import msgspec

from moldau.core.protocol.event_records import DELETED_TYPE


class Deleted(msgspec.Struct, frozen=True, tag=DELETED_TYPE):
    """The marker that `Store.delete` appends. `Recorded.stream` is the name of the deleted stream.

    Handle it in projections and subscriptions, to remove what you have derived from the stream. A handler may get this
    marker without having seen any of the stream's events. You do not need to list this class in `events`.

    Attributes:
        types: The stored names of the types that the stream's events had. An empty name means an unknown type.
        first_offset: The offset that its first event had in its partition.
    """

    types: tuple[str, ...] = ()
    first_offset: int = 0
