"""Tells the engine when it may bypass its repartition topics, and stops fetching them while nobody writes to them."""

from __future__ import annotations

import logging
import time
from collections.abc import Mapping

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.errors import Unreachable
from moldau.client.model import LATEST
from moldau.core.base.errors import KafkaError
from moldau.streams.columnar.owners import Partition
from moldau.streams.engine.engine import StreamEngine

logger = logging.getLogger("moldau.streams")

_RETRY_S = 0.2


class BypassedTopics:
    """Looks up the end offsets of repartition topics for the engine's `Handover`.

    `parked` has the offsets of the partitions that are not fetched, because only this process could write to them.
    """

    def __init__(self, connection: Connection, engine: StreamEngine, reader: BulkReader) -> None:
        self.parked: dict[Partition, int] = {}
        self._engine = engine
        self._handover = engine.handover
        self._reader = reader
        self._offsets = BulkReader(connection)  # a separate client, because `reader` may have a fetch in flight
        self._retry_s = 0.0

    def look_up_ends(self, processed: Mapping[Partition, int]) -> None:
        """Pass the missing end offsets to the engine. Everything that it has written must be committed."""
        if time.monotonic() < self._retry_s or not (places := self._handover.unknown_ends()):
            return
        try:
            ends = self._offsets.offsets(places, LATEST, with_open=True, refresh=self._retry_s != 0)
        except (KafkaError, Unreachable) as error:  # retry later; the reader reports permanent errors
            logger.debug("the end offsets of repartition topics are unknown: %s", error)
            self._retry_s = time.monotonic() + _RETRY_S
            return
        self._retry_s = 0.0
        self._handover.expect(ends)
        self._handover.reached(processed)

    def park(self, processed: Mapping[Partition, int]) -> None:
        """Stop fetching the partitions that have no more records. `processed` has the committed offsets."""
        handover = self._handover
        positions = self._reader.positions
        if self._engine.is_alone and len(self.parked) < len(handover.owned):
            idle = (handover.owned & self._reader.drained()).difference(handover.unread)
            parked = {place: positions[place] for place in idle if positions[place] == processed.get(place)}
            self._reader.forget(parked)
            self.parked |= parked

    def take_needed(self) -> dict[Partition, int]:
        """Remove and return the parked partitions that may have records again."""
        needed = self._handover.unread if self._engine.is_alone else list(self.parked)
        return {place: self.parked.pop(place) for place in needed if place in self.parked}

    def close(self) -> None:
        self._offsets.close()
