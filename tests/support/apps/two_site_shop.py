"""The code of a shop that moves between sites: an event store, its readers, and the worker of a queue.

All results go to the PostgreSQL server that the PG* variables name.
"""

import os
import signal
import threading

import msgspec
import psycopg
from confluent_kafka import AcknowledgeType, ShareConsumer
from sqlalchemy import Column, Connection, Integer, MetaData, Table

from moldau.eventstore import Projection, Recorded, Subscription, SyncStore


class Paid(msgspec.Struct, tag="paid"):
    number: int


store = SyncStore("payments", [Paid])
table = Table("ledger", MetaData(), Column("number", Integer))
ledger = Projection("ledger", [table])
receipts = Subscription("receipts")


@ledger.on(Paid)
def book(database: Connection, recorded: Recorded) -> None:
    database.execute(table.insert().values(number=recorded.event.number))


@receipts.on(Paid)
def send_receipt(recorded: Recorded) -> None:
    with psycopg.connect() as database:
        database.execute("INSERT INTO receipts VALUES (%s)", [recorded.event.number])


def ship_parcels() -> None:
    """Insert a row for each record of the queue `parcels`, until SIGTERM."""
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    settings = {
        "bootstrap.servers": os.environ["MOLDAU_BOOTSTRAP"],
        "group.id": "shippers",
        "share.acknowledgement.mode": "explicit",
    }
    with ShareConsumer(settings) as consumer, psycopg.connect(autocommit=True) as database:
        consumer.subscribe(["parcels"])
        while not stopping.is_set():
            for record in consumer.poll(0.2):
                database.execute("INSERT INTO shipped VALUES (%s)", [int(record.value())])
                consumer.acknowledge(record, AcknowledgeType.ACCEPT)
            consumer.commit_sync()


if __name__ == "__main__":
    ship_parcels()
