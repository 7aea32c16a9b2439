"""Applies the change events of `orders` to PostgreSQL with a plain loop: the peer of the rows in `change_sink`.

    python -m bench.peers.change_loop BOOTSTRAP TOPIC DATABASE_URL [plain | schemas | avro REGISTRY_URL]

The loop has the sink's fetch settings and usual batch size. It writes only the last change of each key in a batch, and
stores its offsets in the same transaction. It reads no headers, and checks no types. It calls fastavro for Avro.
"""

from __future__ import annotations

import io
import json
import sys
from collections.abc import Callable
from functools import cache
from typing import Any
from urllib.request import urlopen

import fastavro
import psycopg
from confluent_kafka import Consumer, TopicPartition

_UPSERT = """
INSERT INTO orders VALUES (%s, %s, %s, %s, %s) ON CONFLICT (id) DO UPDATE
SET customer_id = excluded.customer_id, cents = excluded.cents, status = excluded.status, note = excluded.note
"""


def decoder(form: str, registry: str) -> Callable[[bytes], Any]:
    """Return the function that decodes a record's value into a change event."""

    @cache
    def schema(schema_id: bytes) -> Any:
        with urlopen(f"{registry}/schemas/ids/{int.from_bytes(schema_id)}") as response:
            return fastavro.parse_schema(json.loads(json.load(response)["schema"]))

    if form == "avro":
        return lambda value: fastavro.schemaless_reader(io.BytesIO(value[5:]), schema(value[1:5]))
    return json.loads if form == "plain" else lambda value: json.loads(value)["payload"]


def main(bootstrap: str, topic: str, url: str, form: str = "plain", registry: str = "") -> None:
    decode = decoder(form, registry)
    fetching = {"fetch.wait.max.ms": 100, "fetch.queue.backoff.ms": 10, "queued.max.messages.kbytes": 8192}
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "loop", "enable.auto.commit": False, **fetching})
    partitions = list(consumer.list_topics(topic, 30).topics[topic].partitions)
    consumer.assign([TopicPartition(topic, partition, 0) for partition in partitions])
    with psycopg.connect(url) as connection, connection.cursor() as cursor:
        cursor.execute(
            "CREATE TABLE loop_offsets AS SELECT unnest(%s) AS part, 0::bigint AS next_offset", (partitions,)
        )
        while True:
            if not (messages := consumer.consume(5000, 0.1)):
                continue
            rows = {}
            for message in messages:
                if (value := message.value()) is not None:
                    event = decode(value)
                    rows[(event["after"] or event["before"])["id"]] = event["after"]
            cursor.executemany(_UPSERT, [tuple(row.values()) for row in rows.values() if row])
            cursor.executemany("DELETE FROM orders WHERE id = %s", [(key,) for key, row in rows.items() if not row])
            last = {message.partition(): message for message in messages}
            offsets = [(message.offset() + 1, partition) for partition, message in last.items()]
            cursor.executemany("UPDATE loop_offsets SET next_offset = %s WHERE part = %s", offsets)
            connection.commit()


if __name__ == "__main__":
    main(*sys.argv[1:])
