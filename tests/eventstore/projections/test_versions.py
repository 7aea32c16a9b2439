"""A new version is built beside the live one and replaces it without readers noticing a gap."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import (
    Column,
    Connection,
    Engine,
    Enum,
    ForeignKey,
    Integer,
    MetaData,
    Sequence,
    String,
    Table,
    create_engine,
    event,
    inspect,
    text,
)
from sqlalchemy.exc import IntegrityError

from moldau.eventstore import Progress, Projection, Recorded, Store, StoreError, Superseded
from moldau.eventstore.projections import runner
from moldau.eventstore.projections.view_database import ViewDatabase
from tests.eventstore.projections.test_projection import interrupt_at, run
from tests.support.apps.account_views import BALANCES
from tests.support.apps.accounts import Deposited, Opened
from tests.support.apps.mariadb import MariaDB
from tests.support.apps.postgresql import PostgreSQL
from tests.support.waiting import async_wait_until

TOTAL = "SELECT sum(balance) FROM balances"
OWN_TABLES = {"moldau_projections", "moldau_projection_versions", "moldau_projection_lineage"}


def ledger(version: int, schema: str | None = None, raw_table: str = "balances") -> Projection:
    """A deposit counts `version` times. It has an index, a foreign key, an enum, sequences and raw SQL."""
    metadata = MetaData(schema=schema)
    Table("unrelated", metadata, Column("mood", Enum("good", name="mood")), Column("n", Integer, Sequence("other")))
    balances = Table(
        "balances",
        metadata,
        Column("account", String(50), primary_key=True),
        Column("balance", Integer, index=True),
        Column("kind", Enum("private", "business", name="kind"), default="private"),
    )
    entries = Table(
        "entries",
        metadata,
        Column("id", Integer, primary_key=True),
        Column("ticket", Integer, Sequence("tickets", schema=schema)),
        Column("account", ForeignKey(balances.c.account, ondelete="CASCADE")),
    )
    view = Projection("balances", [entries, balances], version=version)

    @view.on(Opened)
    def opened(database: Connection, recorded: Recorded) -> None:
        database.execute(balances.insert().values(account=recorded.stream, balance=0))

    @view.on(Deposited)
    def deposited(database: Connection, recorded: Recorded) -> None:
        change = text(f"UPDATE {raw_table} SET balance = balance + :amount WHERE account = :account")
        database.execute(change, {"amount": version * recorded.event.amount, "account": recorded.stream})
        database.execute(entries.insert().values(account=recorded.stream))

    return view


def sql(engine: Engine, *statements: str) -> Any:
    """The first value of the last result."""
    with engine.begin() as database:
        results = [database.execute(text(statement)) for statement in statements]
        return results[-1].scalar() if results[-1].returns_rows else None


def names(engine: Engine) -> set[str]:
    """Tables and schemas."""
    found = inspect(engine)
    return {*found.get_table_names(), *found.get_schema_names()} - {"main", "public", "information_schema"} - OWN_TABLES


@pytest.fixture
def engine(empty_database: Callable[[], str], monkeypatch: pytest.MonkeyPatch) -> Iterator[Engine]:
    monkeypatch.setattr(runner, "EVENTS_PER_TRANSACTION", 8)
    monkeypatch.setattr(runner, "_IDLE_CHECK_S", 0.02)
    monkeypatch.setattr(runner, "_FIRST_PAUSE_S", 0.01)
    engine = create_engine(empty_database())
    if engine.dialect.name == "sqlite":
        settings = "PRAGMA foreign_keys = ON; PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL"
        event.listen(engine, "connect", lambda driver, _: driver.executescript(settings))
    yield engine
    engine.dispose()


@pytest.fixture
def server(postgresql: PostgreSQL) -> Iterator[Engine]:
    engine = create_engine(postgresql.emptied().replace("postgresql:", "postgresql+psycopg:"))
    yield engine
    engine.dispose()


@pytest.mark.slow
def test_an_interrupted_build_resumes_and_can_be_reverted(engine: Engine) -> None:
    async def case(store: Store) -> None:
        await ledger(1).run(store, engine, once=True)
        sql(engine, f"CREATE VIEW total AS {TOTAL}")
        with pytest.raises(RuntimeError, match="enough"):
            await ledger(2).run(store, engine, once=True, progress=interrupt_at(8))
        await store.append("a", [Deposited(10)])
        await ledger(1).run(store, engine, once=True)
        assert sql(engine, TOTAL) == 25

        told: list[Progress] = []
        await ledger(2).run(store, engine, once=True, progress=told.append)
        assert [each.done for each in told] == [16, 19]
        assert sql(engine, TOTAL) == sql(engine, "SELECT * FROM total") == 50
        for rebuild in (False, True):
            with pytest.raises(Superseded, match="version 1 of the view balances was superseded: version 2 is live"):
                await ledger(1).run(store, engine, once=True, rebuild=rebuild)

        await ledger(1).run(store, engine, once=True, revert=True)
        with pytest.raises(Superseded, match="version 1 is live"):
            await ledger(2).run(store, engine, once=True)
        await store.append("a", [Deposited(1)])
        await ledger(1).run(store, engine, once=True)
        assert sql(engine, "SELECT * FROM total") == 26

    run(case)
    assert sql(engine, "SELECT max(id) FROM entries") == 17
    assert names(engine) == {"balances", "entries"}
    assert [index["name"] for index in inspect(engine).get_indexes("balances")] == ["ix_balances_balance"]
    with pytest.raises(IntegrityError):
        sql(engine, "INSERT INTO entries (account) VALUES ('nobody')")


@pytest.mark.slow
def test_readers_never_go_back_while_events_keep_coming(engine: Engine) -> None:
    seen: list[Any] = []
    stop = threading.Event()

    def read() -> None:
        while not stop.wait(0.001):
            try:
                seen.append(sql(engine, "SELECT count(*) FROM balances JOIN entries USING (account)"))
            except Exception as error:
                seen.append(error)

    async def case(store: Store) -> None:
        await ledger(1).run(store, engine, once=True)
        reader = threading.Thread(target=read)
        reader.start()
        old, new = (asyncio.create_task(ledger(version).run(store, engine)) for version in (1, 2))
        try:
            deposits = 15
            while not old.done():
                appended = await store.append("abc"[deposits % 3], [Deposited(1)])
                deposits += 1
                await ledger(1).wait_for(appended, engine, timeout=60)
                assert sql(engine, "SELECT count(*) FROM entries") == deposits
                assert not new.done()
            assert isinstance(old.exception(), Superseded)
            assert sql(engine, TOTAL) == 2 * deposits
        finally:
            stop.set()
            reader.join()
            new.cancel()
            await asyncio.gather(new, return_exceptions=True)

    run(case, partitions=3)
    assert [each for each in seen if not isinstance(each, int)] == []
    assert seen[0] >= 15
    assert seen == sorted(seen)


@pytest.mark.slow
def test_the_switch_applies_what_the_live_version_is_ahead_by(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    switch = ViewDatabase.switch
    totals = []

    async def case(store: Store) -> None:
        loop = asyncio.get_running_loop()

        async def overtake() -> None:
            await store.append("a", [Deposited(100)])
            await ledger(1).run(store, engine, once=True)

        def overtaken(view: ViewDatabase, *arguments: Any) -> None:
            asyncio.run_coroutine_threadsafe(overtake(), loop).result()
            switch(view, *arguments)
            totals.append(sql(engine, TOTAL))

        monkeypatch.setattr(ViewDatabase, "switch", overtaken)
        await ledger(1).run(store, engine, once=True)
        idle = asyncio.create_task(ledger(1).run(store, engine))
        await ledger(2).run(store, engine, once=True)
        with pytest.raises(Superseded):
            await idle

    run(case)
    assert totals == [230]


@pytest.mark.slow
def test_tables_come_and_go_with_versions(engine: Engine) -> None:
    async def case(store: Store) -> None:
        await BALANCES.run(store, engine, once=True)
        sql(engine, "CREATE TABLE entries (note text)", "INSERT INTO entries VALUES ('mine')")
        with pytest.raises(StoreError, match="entries exists and holds rows"):
            await ledger(2).run(store, engine, once=True)
        sql(engine, "DROP TABLE entries")
        await ledger(2).run(store, engine, once=True)
        for version in (3, 5):
            with pytest.raises(RuntimeError, match="enough"):
                await ledger(version).run(store, engine, progress=interrupt_at(8))
        assert [await ledger(5).discard_build(engine) for _ in range(2)] == [True, False]
        unfilled = Projection("balances", BALANCES.tables, version=4, skips=["account-opened", "deposited"])
        await unfilled.run(store, engine, once=True)
        for version in (3, 5):
            with pytest.raises(Superseded):
                await ledger(version).run(store, engine)

    run(case)
    assert names(engine) == {"balances"}


@pytest.mark.slow
def test_a_foreign_key_from_outside_stops_the_switch(engine: Engine) -> None:
    async def case(store: Store) -> None:
        await ledger(1).run(store, engine, once=True)
        sql(engine, "CREATE TABLE notes (account varchar(50) REFERENCES balances)")
        with pytest.raises(StoreError, match=r"(?s)cannot replace.*notes"):
            await ledger(2).run(store, engine, once=True)
        assert sql(engine, TOTAL) == 15
        sql(engine, "DROP TABLE notes")
        await ledger(2).run(store, engine, once=True)
        assert sql(engine, TOTAL) == 30

    run(case)


def test_a_view_from_a_release_without_versions_is_upgraded(tmp_path: Path) -> None:
    engine = create_engine(f"sqlite:///{tmp_path}/view.db")

    async def case(store: Store) -> None:
        sql(
            engine,
            "CREATE TABLE moldau_projections (name VARCHAR(200) NOT NULL, topic VARCHAR(40) NOT NULL,"
            " position VARCHAR(4000) NOT NULL, PRIMARY KEY (name))",
            f"INSERT INTO moldau_projections VALUES ('balances', '{store.identity}', '6')",
            "CREATE TABLE balances (account VARCHAR(50) NOT NULL, balance INTEGER NOT NULL, PRIMARY KEY (account))",
            "INSERT INTO balances VALUES ('a', 1000)",
        )
        await BALANCES.run(store, engine, once=True)
        assert sql(engine, TOTAL) == 1010
        assert sql(engine, "SELECT topic FROM moldau_projections") == store.identity
        sql(engine, "DROP TABLE moldau_projection_versions")
        await ledger(2).run(store, engine, once=True)
        assert sql(engine, TOTAL) == 30
        # That release writes while the position is its own, and starts if the topic is.
        assert sql(engine, "SELECT position FROM moldau_projections") == "18/2"
        assert sql(engine, "SELECT topic FROM moldau_projections") == f"{store.identity}/2"

    run(case)
    engine.dispose()


@pytest.mark.parametrize("version", [0, True, "2", 10**7])
def test_an_invalid_version_is_rejected(version: Any) -> None:
    with pytest.raises(ValueError, match="version must be an integer"):
        Projection("view", [], version=version)


@pytest.mark.slow
def test_raw_sql_on_the_live_schema_is_rolled_back(server: Engine) -> None:
    async def case(store: Store) -> None:
        sql(server, "CREATE SCHEMA shop")
        await ledger(1, "shop", "shop.balances").run(store, server, once=True)
        with pytest.raises(StoreError, match=r"a handler used the live table shop\.balances"):
            await ledger(2, "shop", "shop.balances").run(store, server, once=True)
        assert sql(server, "SELECT sum(balance) FROM shop.balances") == 15
        await ledger(2, "shop").run(store, server, once=True)
        assert sql(server, "SELECT sum(balance) FROM shop.balances") == 30

    run(case)


@pytest.mark.slow
def test_grants_are_kept_and_row_security_is_not_lost(server: Engine) -> None:
    async def case(store: Store) -> None:
        await ledger(1).run(store, server, once=True)
        sql(server, "GRANT SELECT ON balances TO pg_monitor", "ALTER TABLE entries ENABLE ROW LEVEL SECURITY")
        with pytest.raises(StoreError, match="entries has row-level security"):
            await ledger(2).run(store, server, once=True)
        sql(server, "ALTER TABLE entries DISABLE ROW LEVEL SECURITY")
        await ledger(2).run(store, server, once=True)
        assert sql(server, "SELECT has_table_privilege('pg_monitor', 'balances', 'SELECT')")
        assert not sql(server, "SELECT has_table_privilege('pg_monitor', 'entries', 'SELECT')")

    run(case)


@pytest.mark.slow
def test_a_long_reader_delays_the_switch_but_not_other_readers(
    server: Engine, caplog: pytest.LogCaptureFixture
) -> None:
    async def case(store: Store) -> None:
        await ledger(1).run(store, server, once=True)
        with server.begin() as reader:
            reader.execute(text(TOTAL))
            new = asyncio.create_task(ledger(2).run(store, server, once=True))
            await async_wait_until(lambda: "lock timeout" in caplog.text or new.done())
            assert not new.done()
            assert await asyncio.to_thread(sql, server, TOTAL) == 15
        await new
        assert sql(server, TOTAL) == 30

    run(case)


@pytest.mark.external
def test_mariadb_replaces_a_version_only_in_place() -> None:
    mariadb = MariaDB()
    engine = create_engine(mariadb.emptied().replace("mysql:", "mysql+pymysql:"))

    async def case(store: Store) -> None:
        await ledger(1).run(store, engine, once=True)
        with pytest.raises(StoreError, match="needs PostgreSQL or SQLite, not m"):
            await ledger(2).run(store, engine, once=True)
        assert sql(engine, TOTAL) == 15
        await ledger(2).run(store, engine, once=True, rebuild=True)
        await ledger(2).wait_for(await store.end(), engine, timeout=0)
        assert sql(engine, TOTAL) == 30
        with pytest.raises(Superseded):
            await ledger(1).run(store, engine, once=True)

    try:
        run(case)
    finally:
        engine.dispose()
        mariadb.stop()
