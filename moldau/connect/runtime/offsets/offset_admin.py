"""Lists, alters and resets connector offsets, with Kafka Connect's formats and error messages.

A source has an offset per source partition. A sink has the offsets of its consumer group, and may also store offsets in
the target system. Only a stopped connector's offsets can be changed.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from confluent_kafka import KafkaError as ClientKafkaError
from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.connect.connector import SinkConnector
from moldau.connect.records import TopicPartition
from moldau.connect.runtime.config import ConnectorConfig
from moldau.connect.runtime.offsets.offset_store import SourceOffsetStore, ensure_offsets_topic, stored_positions
from moldau.connect.runtime.offsets.offsets_topic import offsets_topic
from moldau.connect.runtime.sink.sink_task import group_of
from moldau.connect.runtime.source.division import divides, fence_tasks
from moldau.connect.runtime.source.source_task import transactional_id
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import ConfigError, ErrorCode, KafkaError, MoldauError

_REQUEST_TIMEOUT_S = 60.0
_TOPIC = "kafka_topic"
_PARTITION = "kafka_partition"
_OFFSET = "kafka_offset"
_HAS_MEMBERS = frozenset({ErrorCode.NON_EMPTY_GROUP, ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC})

ConnectorOffsetChange = tuple[dict[str, Any], dict[str, Any] | None]  # a partition and its new offset; None resets it


class OffsetsNotAltered(MoldauError):
    """The cluster rejected the change."""


def list_offsets(
    name: str, settings: WorkerSettings, connection: Connection, *, is_source: bool
) -> list[dict[str, Any]]:
    """Return all offsets of a connector in the REST format. May raise Unreachable, KafkaError or KafkaException."""
    if is_source:
        positions = stored_positions(connection, offsets_topic(connection, settings, name), name)
        return [{"partition": partition, "offset": position} for partition, position in positions]
    return [
        {"partition": {_TOPIC: topic, _PARTITION: number}, "offset": {_OFFSET: offset}}
        for (topic, number), offset in Admin(connection).committed(group_of(name)).items()
    ]


def parse_offset_changes(body: Any) -> list[ConnectorOffsetChange]:
    """Parse the body of a request to alter offsets. Raise ConfigError if it is malformed."""
    entries = body.get("offsets") if isinstance(body, dict) else None
    if not entries:
        raise ConfigError("Partitions / offsets need to be provided for an alter offsets request")
    if not isinstance(entries, list) or not all(isinstance(entry, dict) for entry in entries):
        raise ConfigError('offsets must be a list of {"partition": {...}, "offset": {...}}')
    changes = [(entry.get("partition"), entry.get("offset")) for entry in entries]
    for partition, offset in changes:
        if not isinstance(partition, dict):
            raise ConfigError("The partition for a connector offset cannot be null or missing")
        if not isinstance(offset, dict | None):
            raise ConfigError(f"The offset for {partition} is neither an object nor null")
    return changes


def alter_offsets(
    config: ConnectorConfig,
    settings: WorkerSettings,
    connection: Connection,
    changes: list[ConnectorOffsetChange] | None,
) -> None:
    """Alter the offsets of a stopped connector, or reset them all if `changes` is None.

    Raise ConfigError, OffsetsNotAltered, Unreachable or KafkaException on failure.
    """
    if config.is_source:
        _change_source(config, settings, connection, changes)
    else:
        _change_sink(config, connection, None if changes is None else sink_offsets(changes))


def _change_source(
    config: ConnectorConfig,
    settings: WorkerSettings,
    connection: Connection,
    changes: list[ConnectorOffsetChange] | None,
) -> None:
    """Write new offsets for a source to the offsets topic, or delete them all if `changes` is None."""
    topic = offsets_topic(connection, settings, config.instance)
    ensure_offsets_topic(Admin(connection), topic, settings.offsets_partitions, settings.offsets_replicas)
    producer_settings: dict[str, Any] = {"partitioner": "murmur2_random", "enable.idempotence": True, "acks": "all"}
    transactional = settings.exactly_once == "enabled"
    if transactional:  # using the task's transactional id fences the task, in case it still runs somewhere
        producer_settings["transactional.id"] = transactional_id(settings, config.instance)
    writer = connection.with_settings(config.client)
    if divides(config):
        fence_tasks(config.name, settings, writer, config.common.tasks_max)
    producer = writer.producer(producer_settings)
    if transactional:
        producer.init_transactions(_REQUEST_TIMEOUT_S)
        producer.begin_transaction()
    stored = SourceOffsetStore(config.instance)
    stored.load(connection, topic)
    if changes is None:
        changes = [(dict(partition), None) for partition, _ in stored.positions]
    refused: list[str] = []

    def delivered(error: ClientKafkaError | None, _: object) -> None:
        if error is not None:
            refused.append(error.str())

    try:
        records = [stored.record(partition, position) for partition, position in changes]
    except TypeError as error:
        raise ConfigError(str(error)) from None
    for key, value in records:
        producer.produce(topic, value, key, on_delivery=delivered)
    left = producer.flush(_REQUEST_TIMEOUT_S)
    if refused or left:
        raise OffsetsNotAltered(f"cannot write the offsets to {topic}: {refused[0] if refused else 'timed out'}")
    if transactional:
        producer.commit_transaction(_REQUEST_TIMEOUT_S)


def sink_offsets(changes: list[ConnectorOffsetChange]) -> dict[TopicPartition, int | None]:
    """Parse a sink's offset changes into offsets by partition. Raise ConfigError if one is malformed."""
    return dict(map(_sink_offset, changes))


def _sink_offset(change: ConnectorOffsetChange) -> tuple[TopicPartition, int | None]:
    partition, offset = change
    if _TOPIC not in partition or _PARTITION not in partition:
        raise ConfigError(
            f"The partition for a sink connector offset must contain the keys '{_TOPIC}' and '{_PARTITION}'"
        )
    if partition[_TOPIC] is None:
        raise ConfigError("Kafka topic names must be valid strings and may not be null")
    if partition[_PARTITION] is None:
        raise ConfigError("Kafka partitions must be valid numbers and may not be null")
    place = TopicPartition(str(partition[_TOPIC]), _number(partition[_PARTITION], "Kafka partition", "Partition"))
    if offset is None:
        return place, None
    if _OFFSET not in offset:
        raise ConfigError(f"The offset for a sink connector should either be null or contain the key '{_OFFSET}'")
    return place, _number(offset[_OFFSET], "Kafka offset", "Offset")


def _number(given: object, what: str, kind: str) -> int:
    """Parse an integer that may be given as text, or raise ConfigError with Kafka Connect's message."""
    try:
        return int(str(given))
    except ValueError:
        raise ConfigError(
            f"Failed to parse the following {what} value in the provided offsets: '{given}'. "
            f"{kind} values for sink connectors need to be integers."
        ) from None


def _change_sink(
    config: ConnectorConfig, connection: Connection, offsets: Mapping[TopicPartition, int | None] | None
) -> None:
    """Change a sink's offsets in its consumer group and in its target. None resets them all."""
    sink = config.make()
    assert isinstance(sink, SinkConnector)
    try:
        sink.start()
        # Change the group first, so that the target's offsets stay unchanged if the cluster rejects the change. The
        # target's offsets matter more: the sink resumes from them, and uses them to detect lost records.
        _change_group(config.name, connection, offsets)
        sink.change_offsets(offsets)
    finally:
        sink.stop()


def _change_group(name: str, connection: Connection, offsets: Mapping[TopicPartition, int | None] | None) -> None:
    """Set or delete offsets of a sink's consumer group. If `offsets` is None, delete the whole group."""
    cluster = Admin(connection)
    group = group_of(name)
    try:
        if offsets is None:
            cluster.delete_group(group)
            return
        if new := {(topic, number): offset for (topic, number), offset in offsets.items() if offset is not None}:
            cluster.commit(group, new)
        if gone := [(topic, number) for (topic, number), offset in offsets.items() if offset is None]:
            cluster.delete_offsets(group, gone)
    except (KafkaException, KafkaError) as error:
        code = error.args[0].code() if isinstance(error, KafkaException) else error.code
        if code == ErrorCode.GROUP_ID_NOT_FOUND or (code == ErrorCode.COORDINATOR_NOT_AVAILABLE and offsets is None):
            return  # the group does not exist, so it has no offsets to delete
        if code in _HAS_MEMBERS:
            raise OffsetsNotAltered(
                f"group {group} has members: the tasks of {name} have not stopped completely yet, or run on another "
                "worker. After a crash or a restore, old members stay until their session expires (15 s by default). "
                "No offset was changed: try again before you resume the connector"
            ) from None
        raise
