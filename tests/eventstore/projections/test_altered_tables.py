"""A migration creates or alters a view's table in PostgreSQL."""

import pytest
from sqlalchemy import DDL, Column, Integer, MetaData, Table, create_engine, event, text

from moldau.eventstore import MemoryLog, Projection, StoreError
from moldau.eventstore.projections import runner
from moldau.eventstore.projections.database import DatabaseUnavailable
from tests.eventstore.projections.journal import Paid, in_loop, shop

pytestmark = pytest.mark.external

SECURE = "ALTER TABLE codes ENABLE ROW LEVEL SECURITY"
IS_SECURE = "SELECT relrowsecurity FROM pg_class WHERE relname = 'codes'"


@pytest.fixture
def engine(postgresql):
    yield (engine := create_engine(postgresql.emptied().replace("postgresql:", "postgresql+psycopg:")))
    engine.dispose()


def run(engine, statement):
    """In a session of its own, as a migration would."""
    other = create_engine(engine.url)
    with other.begin() as connection:
        result = connection.exec_driver_sql(statement)
        found = result.scalars().all() if result.returns_rows else None
    other.dispose()
    return found


def codes(version=1, before=lambda number: None):
    view = Projection("codes", [Table("codes", MetaData(), Column("code", Integer))], version=version)

    @view.on(Paid)
    def paid(database, recorded):
        before(recorded.event.number)
        database.execute(text("INSERT INTO codes VALUES (:code)"), {"code": f"{recorded.event.number:03}"})

    return view


@in_loop
async def test_a_prepared_statement_does_not_keep_an_old_column_type(engine):
    view = codes()
    async with shop(MemoryLog()) as store:
        await store.append("a", [Paid(1)] * 30)
        await view.run(store, engine, once=True)
        run(engine, "ALTER TABLE codes ALTER code TYPE text")
        await store.append("a", [Paid(7)])
        await view.run(store, engine, once=True)
    assert run(engine, "SELECT code FROM codes WHERE code <> '1'") == ["007"]


@in_loop
async def test_the_first_run_does_not_remove_row_level_security(engine, caplog):
    run(engine, f"CREATE TABLE codes (code int); {SECURE}")
    view = codes()
    async with shop(MemoryLog()) as store:
        await store.append("a", [Paid(1)])
        for _ in range(2):
            with pytest.raises(StoreError, match=r"codes has row-level security.*after_create"):
                await view.run(store, engine, once=True)
        assert run(engine, IS_SECURE) == [True]
        event.listen(view.tables[0], "after_create", DDL(SECURE))
        await view.run(store, engine, once=True)
    assert (run(engine, IS_SECURE), run(engine, "SELECT code FROM codes")) == ([True], [1])
    assert "has replaced the existing table codes" in caplog.text


@in_loop
async def test_a_rebuild_warns_that_it_removes_row_level_security(engine, caplog):
    async with shop(MemoryLog()) as store:
        await codes().run(store, engine, once=True)
        assert "codes" not in caplog.text
        run(engine, SECURE)
        await codes().run(store, engine, once=True, rebuild=True)
    assert "codes has row-level security" in caplog.text


@in_loop
async def test_a_build_that_makes_progress_does_not_back_off_further(engine, monkeypatch, caplog):
    monkeypatch.setattr(runner, "EVENTS_PER_TRANSACTION", 1)
    monkeypatch.setattr(runner, "_FIRST_PAUSE_S", 0.01)
    failing = set(range(6))

    def fail_once(number):
        if number in failing:
            failing.remove(number)
            raise DatabaseUnavailable("conflict")

    async with shop(MemoryLog()) as store:
        for number in range(6):
            await store.append("a", [Paid(number)])
        await codes().run(store, engine, once=True)
        await codes(2, fail_once).run(store, engine, once=True)
    assert caplog.text.count("trying again in 0.0 s") == 6


@in_loop
async def test_a_first_run_that_has_stopped_does_not_own_the_table(engine):
    run(engine, f"CREATE TABLE codes (code int); {SECURE}")
    view = codes()
    async with shop(MemoryLog()) as store:
        with pytest.raises(StoreError, match="row-level security"):
            await view.run(store, engine, once=True)
        run(engine, "INSERT INTO codes VALUES (5)")
        event.listen(view.tables[0], "after_create", DDL(SECURE))
        with pytest.raises(StoreError, match="rows"):
            await view.run(store, engine, once=True)
    assert run(engine, "SELECT code FROM codes") == [5]
