"""Applies the change events of `orders` to PostgreSQL with a plain loop: the peer of the row `connect-changes`.

    python -m bench.peers.change_loop BOOTSTRAP TOPIC DATABASE_URL

The loop has the sink's batch size and fetch settings. It writes only the last change of each key in a batch, and stores
its offset in the same transaction. It reads no headers, and checks no types.
"""

from __future__ import annotations

import json
import sys

import psycopg
from confluent_kafka import Consumer, TopicPartition

_UPSERT = """
INSERT INTO orders VALUES (%s, %s, %s, %s, %s) ON CONFLICT (id) DO UPDATE
SET customer_id = excluded.customer_id, cents = excluded.cents, status = excluded.status, note = excluded.note
"""


def main(bootstrap: str, topic: str, url: str) -> None:
    fetching = {"fetch.wait.max.ms": 100, "fetch.queue.backoff.ms": 10}
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "loop", "enable.auto.commit": False, **fetching})
    consumer.assign([TopicPartition(topic, 0, 0)])
    with psycopg.connect(url) as connection, connection.cursor() as cursor:
        cursor.execute("CREATE TABLE loop_offsets AS SELECT 0::bigint AS next_offset")
        while True:
            if not (messages := consumer.consume(5000, 0.1)):
                continue
            rows = {}
            for message in messages:
                if (value := message.value()) is not None:
                    event = json.loads(value)
                    rows[(event["after"] or event["before"])["id"]] = event["after"]
            cursor.executemany(_UPSERT, [tuple(row.values()) for row in rows.values() if row])
            cursor.executemany("DELETE FROM orders WHERE id = %s", [(key,) for key, row in rows.items() if not row])
            cursor.execute("UPDATE loop_offsets SET next_offset = %s + 1", (messages[-1].offset(),))
            connection.commit()


if __name__ == "__main__":
    main(*sys.argv[1:])
