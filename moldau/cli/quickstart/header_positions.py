"""Recovers source offsets from the records' position headers.

Releases up to e7dcdba1 stored no source offsets: `quickstart.json` held the positions up to its offsets, and the
records after those offsets had the rest.
"""

from __future__ import annotations

from collections.abc import Mapping

from confluent_kafka import OFFSET_BEGINNING, KafkaError, KafkaException, TopicPartition

from moldau.cli.common.consumer_errors import affects_groupless_consumer
from moldau.cli.quickstart.line_counter import BATCH, POLL_S, consumer_settings, line_record
from moldau.client.config import Connection
from moldau.connect.files.positions import FilePosition, position_of


def positions_in_topic(
    connection: Connection, topic: str, starts: Mapping[int, int], ends: Mapping[int, int]
) -> dict[str, FilePosition]:
    """The last position in each file generation, among the records between the offsets `starts` and `ends`."""
    found: dict[str, FilePosition] = {}
    unread = {partition for partition, end in ends.items() if end > starts.get(partition, 0)}
    if not unread:
        return found
    consumer = connection.consumer(consumer_settings("quickstart-positions", {"enable.auto.commit": False}))
    try:
        consumer.assign([TopicPartition(topic, each, starts.get(each, OFFSET_BEGINNING)) for each in unread])
        while unread:
            for message in consumer.consume(BATCH, POLL_S):
                error, partition = message.error(), message.partition() or 0
                if error is not None:
                    if error.code() == KafkaError._PARTITION_EOF:
                        unread.discard(partition)
                    elif affects_groupless_consumer(error):
                        raise KafkaException(error)
                    continue
                key, value, header, timestamp_ms = line_record(message)
                if header is not None and (known := position_of(key, value, header, timestamp_ms)) is not None:
                    found[known[0]] = known[1]
                if (message.offset() or 0) >= ends[partition] - 1:
                    unread.discard(partition)
    finally:
        consumer.close()
    return found
