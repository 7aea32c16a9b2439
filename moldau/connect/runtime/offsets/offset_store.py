"""Stores source offsets (positions) in the topic `offset.storage.topic`, in Kafka Connect's record format.

    key    ["logs",{"filename":"/var/log/syslog"}]     the connector and the source partition
    value  {"position":4096}                           null deletes the offset

Compaction compares keys as bytes, and another program may have formatted the same JSON differently. A new offset is
therefore written with the exact bytes of the existing key.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec
from confluent_kafka import KafkaError, KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.consumer.position_check import forced_epochs
from moldau.connect.records import Partition, Position, Positions, Scalar
from moldau.connect.runtime.mirrored_topics import require_not_mirrored

# Use small segments to keep startup fast: these topics are read in full, and active segments are not compacted.
COMPACTED = {"cleanup.policy": "compact", "segment.bytes": str(16 << 20)}
_LONGEST_WAIT_S = 120.0  # how long to wait for other connectors' open transactions to end


def ensure_offsets_topic(cluster: Admin, name: str, partitions: int, replicas: int) -> None:
    """Create the offsets topic, or check that it is compacted. Raise ConfigError or KafkaException on failure."""
    if not cluster.has_topic(name):
        try:
            cluster.create_unless_exists(name, partitions, replicas, COMPACTED)
        except KafkaException as error:
            cause = error.args[0]
            if cause.code() != KafkaError.POLICY_VIOLATION:
                raise
            text = (
                f"cannot create the topic {name} with the worker's offset.storage.partitions={partitions} (1 is enough)"
            )
            raise KafkaException(KafkaError(cause.code(), f"{text}: {cause.str().removesuffix('.')}")) from None
    else:
        require_not_mirrored(cluster, [name], "To run other sources here, change offset.storage.topic")
        cluster.require_compacted(name, "source offsets would be lost unless offset.storage.topic names another topic")


class SourceOffsetStore:
    """Loads one connector's source offsets, and builds the records that store new offsets."""

    def __init__(self, connector: str) -> None:
        self._connector = connector
        self._keys: dict[frozenset[tuple[str, Scalar]], bytes] = {}
        self.positions = Positions()
        self._epochs: dict[frozenset[tuple[str, Scalar]], int] = {}  # the leader epoch of each loaded offset's record

    def load(self, connection: Connection, topic: str) -> None:
        """Load the connector's committed offsets from the topic. May raise Unreachable or KafkaError."""
        with BulkReader(connection) as reader:
            # The partition and timestamp of each key's latest record. After partitions are added, a key may have
            # records in two partitions. The record with the later timestamp wins.
            last: dict[bytes | None, tuple[int, int]] = {}
            # Wait for open transactions to end. A read_committed reader stops at another connector's open transaction,
            # and would miss this connector's later records.
            for part in reader.whole_topic_parts(topic, _LONGEST_WAIT_S, with_open=True):
                for batch in part.batches:
                    for record in part._replace(batches=[batch]).records():
                        last_partition, time_ms = last.get(record.key, (part.partition, 0))
                        if last_partition == part.partition or record.timestamp >= time_ms:
                            last[record.key] = part.partition, record.timestamp
                            self.take(record.key, record.value, batch.epoch)

    def predates_forced_promotion(self, connection: Connection, topic: str) -> bool:
        """Return whether a loaded offset was stored before this mirrored topic was last promoted by force.

        Such an offset may cover records that were never copied to this cluster, because a mirror copies each partition
        independently.
        """
        forced_epoch = forced_epochs(connection, [topic]).get(topic) if self._epochs else None
        return forced_epoch is not None and min(self._epochs.values()) < forced_epoch

    def take(self, key: bytes | None, value: bytes | None, epoch: int = 0) -> None:
        """Apply a record of the topic. Other connectors' records and unknown formats are skipped."""
        try:
            connector, partition = msgspec.json.decode(key or b"", type=tuple[str, dict[str, Scalar]])
            position = None if value is None else msgspec.json.decode(value, type=dict[str, Any] | None)
        except msgspec.DecodeError:
            return
        if connector == self._connector:
            self._keys[frozenset(partition.items())] = key or b""
            self._epochs[frozenset(partition.items())] = epoch
            self.set(partition, position)

    def set(self, partition: Partition, position: Position | None) -> None:
        """Note a committed position; None deletes it."""
        self.positions.set(partition, position)
        if position is None:
            self._keys.pop(frozenset(partition.items()), None)
            self._epochs.pop(frozenset(partition.items()), None)

    def record(self, partition: Partition, position: Position | None) -> tuple[bytes, bytes | None]:
        """Return the key and value of the record that stores a position. Raise TypeError for nested values."""
        identity = frozenset(partition.items())
        key = self._keys.get(identity)
        if key is None:
            key = self._keys[identity] = msgspec.json.encode([self._connector, _scalars(partition)])
        return key, None if position is None else msgspec.json.encode(_scalars(position))


def stored_positions(connection: Connection, topic: str, connector: str) -> list[tuple[Partition, Position]]:
    """Return a source's committed offsets. May raise Unreachable, KafkaError or KafkaException."""
    stored = SourceOffsetStore(connector)
    if Admin(connection).has_topic(topic):  # the topic does not exist until the first source has started
        stored.load(connection, topic)
    return list(stored.positions)


def _scalars(pairs: Mapping[str, Scalar]) -> Mapping[str, Scalar]:
    """Return `pairs`, or raise TypeError if a name is not a string or a value is not a scalar."""
    for name, value in pairs.items():
        if not isinstance(name, str) or not isinstance(value, str | int | float | None):
            raise TypeError(f"{name!r}: {value!r}: positions may contain only strings, numbers, booleans and None")
    return pairs
