"""Source offsets (positions) in the topic `offset.storage.topic`, in Kafka Connect's record format.

    key    ["logs",{"filename":"/var/log/syslog"}]     the connector and the source partition
    value  {"position":4096}                           null deletes the offset

The topic is compacted, so an existing key is rewritten byte for byte, whoever wrote it first.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

import msgspec
from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.errors import Unreachable
from moldau.client.model import EARLIEST, LATEST
from moldau.connect.records import Partition, Position, Positions, Scalar
from moldau.core.base.errors import ConfigError, ErrorCode

# Small, because every source start reads the topic and the active segments are not compacted.
_SEGMENT_BYTES = str(16 << 20)
_LONGEST_WAIT_S = 120.0  # for other connectors' open transactions to end


def ensure_offsets_topic(cluster: Admin, name: str, partitions: int, replicas: int) -> None:
    """Create the topic, or check that it is compacted. Raises ConfigError, KafkaException."""
    if not cluster.has_topic(name):
        try:
            cluster.create_replicated_topic(
                name, partitions, replicas, {"cleanup.policy": "compact", "segment.bytes": _SEGMENT_BYTES}
            )
        except KafkaException as error:
            if error.args[0].code() != ErrorCode.TOPIC_ALREADY_EXISTS:
                raise
        return
    policy = next((each.value for each in cluster.topic_configs(name) if each.name == "cleanup.policy"), "compact")
    if policy != "compact":
        raise ConfigError(
            f"topic {name} has cleanup.policy={policy}, so source offsets would be lost; "
            f"set it to compact, or name another topic with offset.storage.topic"
        )


class SourceOffsetStore:
    """One connector's source offsets: loads them, and builds the records that store new ones."""

    def __init__(self, connector: str) -> None:
        self._connector = connector
        self._keys: dict[frozenset[tuple[str, Scalar]], bytes] = {}
        self.positions = Positions()

    def load(self, connection: Connection, topic: str) -> None:
        """Load all committed offsets. Raises Unreachable, KafkaError."""
        with BulkReader(connection) as reader, BulkReader(connection, read_committed=False) as ends_reader:
            places = [(topic, partition) for partition in range(reader.partitions(topic))]
            # Not the last stable offset: our records may come after another connector's open transaction.
            ends = ends_reader.offsets(places, LATEST)
            reader.seek(reader.offsets(places, EARLIEST))
            # After partitions are added, a key may move to another one. The later timestamp wins.
            last: dict[bytes | None, tuple[int, int]] = {}
            deadline = time.monotonic() + _LONGEST_WAIT_S
            while reader.forget_finished(ends):
                if time.monotonic() > deadline:
                    why = reader.problem or "a transaction is open; if it stays so, see `moldau txn list --hanging`"
                    raise Unreachable(f"{topic} cannot be read to its end: {why}")
                for part in reader.read(1.0):
                    for record in part.records():
                        place, time_ms = last.get(record.key, (part.partition, 0))
                        if place == part.partition or record.timestamp >= time_ms:
                            last[record.key] = part.partition, record.timestamp
                            self.take(record.key, record.value)

    def take(self, key: bytes | None, value: bytes | None) -> None:
        """Apply a record of the topic. Other connectors' records and unknown formats are skipped."""
        try:
            connector, partition = msgspec.json.decode(key or b"", type=tuple[str, dict[str, Scalar]])
            position = None if value is None else msgspec.json.decode(value, type=dict[str, Any] | None)
        except msgspec.DecodeError:
            return
        if connector == self._connector:
            self._keys[frozenset(partition.items())] = key or b""
            self.set(partition, position)

    def set(self, partition: Partition, position: Position | None) -> None:
        """Note a committed position; None deletes it."""
        self.positions.set(partition, position)
        if position is None:
            self._keys.pop(frozenset(partition.items()), None)

    def record(self, partition: Partition, position: Position | None) -> tuple[bytes, bytes | None]:
        """Key and value of the record that stores a position. Raises TypeError for nested values."""
        same = frozenset(partition.items())
        key = self._keys.get(same)
        if key is None:
            key = self._keys[same] = msgspec.json.encode([self._connector, _scalars(partition)])
        return key, None if position is None else msgspec.json.encode(_scalars(position))


def _scalars(pairs: Mapping[str, Scalar]) -> Mapping[str, Scalar]:
    for name, value in pairs.items():
        if not isinstance(name, str) or not isinstance(value, str | int | float | None):
            raise TypeError(f"{name!r}: {value!r}: positions may contain only strings, numbers, booleans and None")
    return pairs
