"""Runs a subscription or a projection with default settings. The arguments are KIND BOOTSTRAP TOPIC TARGET.

The projection inserts each payment into the database at the URL in TARGET. The subscription appends the payment's
number and the time to the file TARGET.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import TextIO

import msgspec
import uvloop
from sqlalchemy import BigInteger, Column, Connection, MetaData, Table, Text, create_engine

from moldau.eventstore import Projection, Recorded, Store, Subscription

SINK = "sink"
SUBSCRIPTION = "subscription"
PROJECTION = "projection"


class Paid(msgspec.Struct, tag="paid"):
    number: int
    account: str


def subscription(output: TextIO) -> Subscription:
    receipts = Subscription("receipts")

    @receipts.on(Paid)
    async def note(recorded: Recorded) -> None:
        output.write(f"{recorded.event.number} {time.time()}\n")

    return receipts


def projection(name: str) -> Projection:
    table = Table(name, MetaData(), Column("number", BigInteger), Column("account", Text))
    view = Projection(name, [table])

    @view.on_batch(Paid)
    def insert(database: Connection, events: list[Recorded]) -> None:
        database.execute(table.insert(), [msgspec.structs.asdict(recorded.event) for recorded in events])

    return view


async def main(kind: str, bootstrap: str, topic: str, target: str) -> None:
    async with Store(topic, [Paid], bootstrap_servers=bootstrap) as store:
        if kind == PROJECTION:
            await projection(topic).run(store, create_engine(target.replace("postgresql:", "postgresql+psycopg:")))
        else:
            with Path(target).open("w", buffering=1) as output:
                await subscription(output).run(store)


if __name__ == "__main__":
    uvloop.run(main(*sys.argv[1:]))
