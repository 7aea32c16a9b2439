"""Writes a topic of JSON to Parquet files on S3 or to an Iceberg table, with a plain loop: the peer of `lake_sinks`."""

from __future__ import annotations

import json
import sys
import uuid
from collections.abc import Callable

import pyarrow as pa
import pyarrow.parquet as pq
from confluent_kafka import Consumer
from pyiceberg.catalog import load_catalog

from tests.support.apps.s3_server import client_for


def parquet_writer(url: str, name: str) -> Callable[[pa.Table], None]:
    store = client_for(url)

    def write(rows: pa.Table) -> None:
        output = pa.BufferOutputStream()
        pq.write_table(rows, output)
        store.put(f"topics/{name}/{uuid.uuid4()}.parquet", bytes(output.getvalue()))

    return write


def iceberg_writer(folder: str, name: str) -> Callable[[pa.Table], None]:
    catalog = load_catalog("iceberg", uri=f"sqlite:///{folder}/catalog.db", warehouse=f"file://{folder}")
    catalog.create_namespace_if_not_exists("lake")
    return lambda rows: catalog.create_table_if_not_exists(f"lake.{name}", rows.schema).append(rows)


def main(bootstrap: str, topic: str, kind: str, target: str, commit_records: str) -> None:
    write = (parquet_writer if kind == "parquet" else iceberg_writer)(target, topic)
    settings = {"auto.offset.reset": "earliest", "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": f"connect-{topic}", **settings})
    consumer.subscribe([topic])
    rows = []
    while True:
        rows += [json.loads(message.value()) for message in consumer.consume(5000, 0.25)]
        if len(rows) >= int(commit_records):
            write(pa.Table.from_pylist(rows))
            consumer.commit(asynchronous=False)
            rows = []


if __name__ == "__main__":
    main(*sys.argv[1:])
