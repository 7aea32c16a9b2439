"""A sink that stores with each offset the fingerprint of the record before it, for the worker to check."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import NamedTuple

from moldau.connect.connector import SinkConnector
from moldau.connect.origins import Origins
from moldau.connect.records import Offsets, TopicPartition

LOST = "lost"  # in place of a fingerprint: the partition is known to have lost that record


class LastRecord(NamedTuple):
    """The last record of a partition in a batch, as it was before converters and transforms."""

    offset: int
    fingerprint: str


class FingerprintingSink(SinkConnector, ABC):
    """The worker stops such a sink if a partition has lost records that the sink has written."""

    stores_offsets = True
    last_records: Mapping[TopicPartition, LastRecord] = {}  # set by the worker before each `put`
    last_read: Mapping[TopicPartition, LastRecord] = {}  # the latest that the worker has read, even if it dropped them
    origins = Origins()  # set by the worker before `open`

    @abstractmethod
    def stored_fingerprints(self) -> Mapping[TopicPartition, str]:
        """The fingerprints that the last `open` found with its offsets. An offset may have none."""

    @abstractmethod
    def mark_lost(self, offsets: Offsets) -> None:
        """Store LOST as the fingerprint of these offsets, until the user changes them."""

    def differences(self) -> str:
        """Describe where the target is known to differ from its source, if anywhere. Called even without records."""
        return ""
