"""Rows of projections: a view catches up with stored events, beside the library `eventsourcing`.

    python -m bench.projections moldau|peer STYLE EVENTS DATABASE [HOST:PORT]

Both sides keep 1,000 balances with the same UPDATE for each event, in the same kind of database with the same
settings: SQLite in WAL mode or PostgreSQL, synced at each commit. The peer's view is the tracking recorder of its
documentation, which commits each event with its position; a Moldau projection commits up to 1,000 events together.
Only our handler has a STYLE: `event` executes the statement for each event, `batch` once for a list of events, and
`expression` builds it anew with SQLAlchemy's expression language for each event.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import msgspec
import uvloop

from bench.eventstore import ROOT
from bench.figures import Better, Figure
from bench.rows import Measured, Row, Scale
from bench.sides import ClientFailed, Side, Usage
from tests.support.apps.postgresql import PostgreSQL

ACCOUNTS = 1_000
TEXT = "x" * 100
EVENTS_PER_SECOND = {"moldau": 25_000, "peer": 2_500}  # of the scale; the peer needs longer for each
CREATE = "CREATE TABLE balances (account VARCHAR(36) PRIMARY KEY, balance INTEGER)"
INSERT = "INSERT INTO balances VALUES (?, 0)"
UPDATE = "UPDATE balances SET balance = balance + ? WHERE account = ?"
TOTAL = "SELECT sum(balance) AS total FROM balances"


class Opened(msgspec.Struct, tag="opened"):
    pass


class Deposited(msgspec.Struct, tag="deposited"):
    amount: int
    text: str


def statements(url: str) -> tuple[str, str]:
    marker = "?" if url.startswith("sqlite") else "%s"
    return INSERT.replace("?", marker), UPDATE.replace("?", marker)


def our_view(style: str, url: str) -> Any:
    from sqlalchemy import Column, Connection, Integer, MetaData, String, Table

    from moldau.eventstore import Projection, Recorded

    table = Table("balances", MetaData(), Column("account", String(36), primary_key=True), Column("balance", Integer))
    view = Projection("balances", [table])
    insert, update = statements(url)

    def each_event(database: Connection, recorded: Recorded) -> None:
        database.exec_driver_sql(update, (recorded.event.amount, recorded.stream))

    def expression(database: Connection, recorded: Recorded) -> None:
        row = table.update().where(table.c.account == recorded.stream)
        database.execute(row.values(balance=table.c.balance + recorded.event.amount))

    def batch(database: Connection, events: list[Recorded]) -> None:
        database.exec_driver_sql(update, [(each.event.amount, each.stream) for each in events])

    view.on(Opened)(lambda database, recorded: database.exec_driver_sql(insert, (recorded.stream,)))
    if style == "batch":
        view.on_batch(Deposited)(batch)
    else:
        view.on(Deposited)(each_event if style == "event" else expression)
    return view


async def ours(style: str, deposits: int, url: str, address: str) -> dict[str, float]:
    from sqlalchemy import create_engine

    from moldau.eventstore import Store

    view = our_view(style, url)
    engine = create_engine(url.replace("postgresql:", "postgresql+psycopg:"))
    if url.startswith("sqlite"):
        with engine.begin() as database:
            database.exec_driver_sql("PRAGMA journal_mode = WAL")
    accounts = [f"{number:036}" for number in range(ACCOUNTS)]
    async with Store(f"projected-{time.time_ns()}", [Opened, Deposited], bootstrap_servers=address) as store:
        for account in accounts:
            await store.append(account, [Opened()], expected=0)
        await view.run(store, engine, once=True)
        for account in accounts:
            await store.append(account, [Deposited(1, TEXT)] * deposits, expected=1)
        with timed(deposits * ACCOUNTS) as figures:
            await view.run(store, engine, once=True)
    with engine.begin() as database:
        assert database.exec_driver_sql(TOTAL).scalar() == deposits * ACCOUNTS
    engine.dispose()
    return figures


def peer_settings(url: str) -> dict[str, str]:
    from sqlalchemy import make_url

    parts = make_url(url)
    if url.startswith("sqlite"):
        return {"PERSISTENCE_MODULE": "eventsourcing.sqlite", "SQLITE_DBNAME": str(parts.database)}
    login = {"DBNAME": parts.database, "HOST": parts.host, "PORT": parts.port, "USER": parts.username, "PASSWORD": "-"}
    return {"PERSISTENCE_MODULE": "eventsourcing.postgres", **{f"POSTGRES_{k}": str(v) for k, v in login.items()}}


def peer(deposits: int, url: str) -> dict[str, float]:
    """The loop of its ProjectionRunner, which cannot subscribe to SQLite, with pages of 500 events."""
    from eventsourcing.application import Application
    from eventsourcing.domain import Aggregate, event
    from eventsourcing.persistence import Tracking

    class Account(Aggregate):
        @event("Deposited")
        def deposit(self, amount: int, text: str) -> None:
            """The aggregate needs no state."""

    app: Any = Application(env=peer_settings(url))
    view = app.factory.tracking_recorder()
    insert, update = statements(url)
    with view.datastore.transaction(commit=True) as cursor:
        cursor.execute(CREATE)
    for _ in range(ACCOUNTS):
        account: Any = Account()
        for _ in range(deposits):
            account.deposit(1, TEXT)
        app.save(account)
        with view.datastore.transaction(commit=True) as cursor:
            cursor.execute(insert, (str(account.id),))
    start = 1
    topics = [f"{__name__}:{Account.__qualname__}.Deposited"]
    with timed(deposits * ACCOUNTS) as figures:
        while page := app.recorder.select_notifications(start, 500, topics=topics):
            for notification in page:
                deposited = app.mapper.to_domain_event(notification)
                with view.datastore.transaction(commit=True) as cursor:
                    view._insert_tracking(cursor, Tracking(app.name, notification.id))
                    cursor.execute(update, (deposited.amount, str(deposited.originator_id)))
            start = page[-1].id + 1
    with view.datastore.transaction(commit=False) as cursor:
        cursor.execute(TOTAL)
        assert cursor.fetchone()["total"] == deposits * ACCOUNTS
    app.close()
    return figures


@contextmanager
def timed(events: int) -> Iterator[dict[str, float]]:
    figures: dict[str, float] = {}
    begun = time.monotonic()
    used = time.process_time()
    yield figures
    figures["seconds"], figures["cpu_seconds"] = time.monotonic() - begun, time.process_time() - used
    figures["rate"] = events / figures["seconds"]


@dataclass(slots=True)
class Projected:
    name: str
    database: str
    style: str
    figure: Figure
    own_brokers: bool = True

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.figure,)

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Each round is a new process on a new database."""

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        events = int(EVENTS_PER_SECOND[side.name] * scale.seconds)
        with self._database(side, round_number) as url:
            if side.name == "peer":
                found = self._load("peer", events, url)
            else:
                side.broker.start()
                try:
                    found = self._load("moldau", events, url, side.broker.bootstrap)
                finally:
                    side.broker.stop()
        return Measured({self.figure: found["rate"]}, Usage(found["seconds"], found["cpu_seconds"]))

    @contextmanager
    def _database(self, side: Side, round_number: int) -> Iterator[str]:
        if self.database == "SQLite":
            place = side.broker.directory.with_name(f"{side.name}-{self.name}-{round_number}")
            place.mkdir(parents=True)
            yield f"sqlite:///{place}/view.db"
            return
        server = PostgreSQL(settings="fsync = on\nfull_page_writes = on\n")
        try:
            yield server.address
        finally:
            server.stop()

    def _load(self, side: str, events: int, *places: str) -> dict[str, float]:
        command = [sys.executable, "-m", "bench.projections", side, self.style, str(events), *places]
        done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
        if done.returncode != 0:
            raise ClientFailed(f"{' '.join(command[2:])} ended with {done.returncode}: {done.stderr}")
        found: dict[str, float] = json.loads(done.stdout)
        return found


def projection_rows() -> list[Row]:
    def row(database: str, style: str, handler: str) -> Projected:
        label = f"projection into {database}, {handler}"
        against = f"eventsourcing on {database}"
        figure = Figure(label, "events/s", "synced", Better.HIGHER, against)
        return Projected(f"projection-{database.lower()}-{style}", database, style, figure)

    return [
        row("SQLite", "expression", "an SQLAlchemy expression per event"),
        row("SQLite", "event", "a statement per event"),
        row("SQLite", "batch", "batch handler"),
        row("PostgreSQL", "event", "a statement per event"),
        row("PostgreSQL", "batch", "batch handler"),
    ]


def main(side: str, style: str, events: str, url: str, address: str = "") -> None:
    deposits = max(1, int(events) // ACCOUNTS)
    print(json.dumps(peer(deposits, url) if side == "peer" else uvloop.run(ours(style, deposits, url, address))))


if __name__ == "__main__":
    main(*sys.argv[1:6])
