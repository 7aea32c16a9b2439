"""Handlers get the same results and errors whether or not their statements are pipelined."""

from __future__ import annotations

import random
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from psycopg.adapt import Dumper
from sqlalchemy import Connection, CursorResult, Engine, create_engine, event, func, select, text
from sqlalchemy.exc import DataError, IntegrityError
from sqlalchemy.orm import Session, registry

from moldau.eventstore import MemoryLog, Projection, Recorded
from moldau.eventstore.projections import runner
from tests.eventstore.projections.journal import ENTRIES, Paid, Sent, in_loop, journal, numbers, projected, shop
from tests.support.apps.pgbouncer import pgbouncer
from tests.support.apps.postgresql import PostgreSQL

pytestmark = pytest.mark.external

Step = Callable[[Connection, int], object]

INSERT = "INSERT INTO entries (number) VALUES (%s)"


@registry().mapped
class Entry:
    __table__ = ENTRIES


def engine_for(address: str, prepare_threshold: int | None = None, **options: Any) -> Engine:
    url = address.replace("postgresql:", "postgresql+psycopg:")
    return create_engine(url, connect_args={"prepare_threshold": prepare_threshold}, **options)


@pytest.fixture
def engine(postgresql: PostgreSQL) -> Iterator[Engine]:
    """It prepares no statements, so that the first one is pipelined already."""
    yield (engine := engine_for(postgresql.emptied()))
    engine.dispose()


def driver_of(database: Connection) -> Any:
    return database.connection.driver_connection


def is_pipelined(database: Connection) -> bool:
    return bool(driver_of(database).pgconn.pipeline_status)


async def apply(engine: Engine, steps: list[tuple[Step, int]], **options: int) -> list[object]:
    """Run one event for each step, and return the steps' results."""
    view, results = Projection("journal", [ENTRIES], **options), list[object]()

    @view.on(Paid)
    def paid(database: Connection, recorded: Recorded) -> None:
        step, number = steps[recorded.event.number]
        results.append(step(database, number))

    async with shop(MemoryLog()) as store:
        await store.append("a", [Paid(index) for index in range(len(steps))])
        await view.run(store, engine, once=True, rebuild=True)
    return results


def insert(database: Connection, number: int) -> None:
    database.exec_driver_sql(INSERT, (number,))


def insert_and_report(database: Connection, number: int) -> bool:
    database.execute(ENTRIES.insert(), {"number": number})
    return is_pipelined(database)


def read_key_later(database: Connection, number: int) -> object:
    result = database.execute(ENTRIES.insert().values(number=number))
    insert(database, -number)
    return isinstance(result, CursorResult), result.inserted_primary_key, result.is_insert, result.returns_rows


def count_updated(database: Connection, number: int) -> int:
    return database.execute(ENTRIES.update().where(ENTRIES.c.number < number).values(stream=str(number))).rowcount


def return_rows(database: Connection, number: int) -> object:
    return list(database.execute(text("insert into entries (number) values (:n) returning id"), {"n": number}))


def insert_many(database: Connection, number: int) -> None:
    database.execute(ENTRIES.insert(), [{"number": number}, {"number": -number}])


def change_parameters_afterwards(database: Connection, number: int) -> None:
    database.exec_driver_sql("INSERT INTO entries (number) SELECT unnest(%s)", (values := [number],))
    values.append(-number)


def two_statements(database: Connection, number: int) -> None:
    database.exec_driver_sql(f"{INSERT % number}; {INSERT % -number}")


def count(database: Connection, _: int) -> object:
    return database.scalar(select(func.count()).select_from(ENTRIES))


def count_with_driver(database: Connection, _: int) -> object:
    return driver_of(database).execute("SELECT count(*) FROM entries").fetchone()


def copy_with_driver(database: Connection, number: int) -> None:
    with driver_of(database).cursor().copy("COPY entries (number) FROM STDIN") as copy:
        copy.write_row([number])


def catch_in_savepoint(database: Connection, number: int) -> bool:
    with suppress(Exception), database.begin_nested():
        insert(database, number % 3)
        return True
    return False


def roll_savepoint_back(database: Connection, number: int) -> None:
    savepoint = database.begin_nested()
    insert(database, number)
    savepoint.rollback()


def translate_error(database: Connection, number: int) -> None:
    try:
        insert(database, number)
    except IntegrityError:
        raise LookupError(number) from None


def use_session(database: Connection, number: int) -> object:
    session = Session(database, join_transaction_mode="create_savepoint")
    session.add(Entry(number=number))  # type: ignore[call-arg]
    updated = session.query(Entry).filter_by(number=number).update({"stream": "orm"})
    session.commit()
    return updated


STEPS: list[Step] = [
    read_key_later, count_updated, return_rows, insert_many, change_parameters_afterwards, two_statements, count,
    count_with_driver, copy_with_driver, catch_in_savepoint, roll_savepoint_back, translate_error, use_session,
]  # fmt: skip


async def outcome(engine: Engine, steps: list[tuple[Step, int]], max_pipelined: int) -> object:
    try:
        results: object = await apply(engine, steps, max_pipelined=max_pipelined)
    except Exception as error:
        lines = [frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == __file__]
        results = type(error), str(error), type(error.__cause__), error.__notes__, lines
    with engine.connect() as database:
        return results, database.execute(ENTRIES.select().order_by(ENTRIES.c.id)).all()


@pytest.mark.parametrize("seed", range(6))
@in_loop
async def test_random_handlers_have_the_same_outcome(postgresql: PostgreSQL, seed: int) -> None:
    rng, level = random.Random(seed), "AUTOCOMMIT" if seed % 2 else "READ COMMITTED"
    engine = engine_for(postgresql.emptied(), (None, 0, 5)[seed % 3], isolation_level=level)
    steps = [(rng.choice([insert, rng.choice(STEPS)]), number) for number in rng.sample(range(3, 60_000), 80)]
    for _ in range(2):
        assert await outcome(engine, steps, rng.choice([1, 3, 100])) == await outcome(engine, steps, 0)
        steps[40:40] = [(insert, 70_000), (rng.choice([insert, translate_error, read_key_later]), 70_000)]
    engine.dispose()


@in_loop
async def test_a_failure_names_its_event_whatever_the_next_handler_does(engine: Engine) -> None:
    failing: list[tuple[Step, int]] = [(insert, 7), (insert, 7)]
    expected = await outcome(engine, failing, 0)
    assert "at version 2 of" in str(expected)
    others: list[Step] = [insert, lambda *_: 1 / 0, lambda db, _: db.rollback(), lambda db, _: db.commit()]
    for step in [*STEPS, *others, lambda db, _: db.close()]:
        assert await outcome(engine, [*failing, (step, 8), (insert, 9)], 100) == expected, step


@in_loop
async def test_writes_are_pipelined_by_default_unless_a_listener_watches_them(postgresql: PostgreSQL) -> None:
    engine = engine_for(postgresql.emptied(), 5)
    steps: list[tuple[Step, int]] = [(insert_and_report, number) for number in range(20)]
    assert all((await apply(engine, steps))[10:])
    assert not any(await apply(engine, steps, max_pipelined=0))
    event.listen(engine, "after_cursor_execute", lambda *_: None)
    assert not any(await apply(engine, steps))
    engine.dispose()


@in_loop
async def test_the_limit_bounds_the_handlers_that_run_after_a_failure(engine: Engine) -> None:
    passed = []
    with pytest.raises(IntegrityError):
        await apply(engine, [(lambda db, number: passed.append(insert_and_report(db, number)), 1)] * 9, max_pipelined=4)
    assert passed == [True] * 4


@in_loop
async def test_only_the_failed_event_is_parked_before_an_async_handler(engine: Engine) -> None:
    view = journal(Paid, max_parked=5)

    @view.on(Sent)
    async def sent(database: Any, recorded: Recorded) -> None:
        await database.exec_driver_sql(INSERT, (recorded.event.number,))

    async with shop(MemoryLog()) as store:
        for stream, new in zip("abcd", [Paid(1), Paid(1), Sent(2), Paid(3)], strict=True):
            await store.append(stream, [new])
        assert await projected(view, store, engine) == [1, 2, 3]
    assert [parked.stream for parked in await view.parked(engine)] == ["b"]


@pytest.mark.parametrize("following", [[], [insert] * 50, [count_with_driver], [catch_in_savepoint]])
@pytest.mark.parametrize("is_pending", [False, True])
@in_loop
async def test_a_lost_connection_is_retried(
    engine: Engine, monkeypatch: pytest.MonkeyPatch, following: list[Step], is_pending: bool
) -> None:
    monkeypatch.setattr(runner, "_FIRST_PAUSE_S", 0.001)
    ended = []

    def disconnect_once(database: Connection, _: int) -> None:
        if not ended:
            with engine.connect() as other:
                pid = driver_of(database).info.backend_pid
                ended.append(other.scalar(text(f"SELECT pg_terminate_backend({pid}, 60000)")))

    steps = [insert, insert if is_pending else translate_error, disconnect_once, insert, *following]
    await apply(engine, list(zip(steps, range(10, 99), strict=False)), max_parked=5)
    assert ended == [True]
    assert numbers(engine)[:3] == [10, 11, 13]


@in_loop
async def test_parameters_may_be_large_or_invalid_or_get_a_new_adapter(engine: Engine) -> None:
    class Doubling(Dumper):
        def dump(self, value: bytearray) -> bytes:
            return bytes(value * 2)

    def insert_length(database: Connection, size: int) -> None:
        database.exec_driver_sql("INSERT INTO entries (number) VALUES (length(%s))", (bytearray(b"x" * size),))

    def register(database: Connection, _: int) -> None:
        driver_of(database).adapters.register_dumper(bytearray, Doubling)

    await apply(engine, [(insert_length, 9_000_000), (insert_length, 1), (register, 0), (insert_length, 2)])
    assert numbers(engine) == [9_000_000, 1, 4]
    with pytest.raises(DataError, match="at version 2 of"):
        await apply(engine, [(insert, 1), (lambda db, _: db.exec_driver_sql(INSERT, ("\0",)), 0), (insert, 2)])


@in_loop
async def test_writes_are_pipelined_through_a_pooler(postgresql: PostgreSQL, tmp_path: Path) -> None:
    postgresql.emptied()
    with pgbouncer(postgresql, tmp_path) as address:
        engine = engine_for(address)
        try:
            with pytest.raises(IntegrityError, match="at version 2 of"):
                await apply(engine, [(insert, 1)] * 5)
            assert all(await apply(engine, [(insert_and_report, number) for number in range(250)]))
            assert numbers(engine) == list(range(250))
        finally:
            engine.dispose()


@in_loop
async def test_a_single_event_waits_for_its_statements(engine: Engine) -> None:
    assert await apply(engine, [(insert_and_report, 1)]) == [False]


@pytest.mark.parametrize(("size", "options"), [(2 << 20, {}), (500, {"max_pipelined_bytes": 1000})])
@in_loop
async def test_large_parameters_drain_the_pipeline_early(engine: Engine, size: int, options: dict[str, int]) -> None:
    passed = []

    def insert_large(database: Connection, number: int) -> None:
        database.exec_driver_sql("INSERT INTO entries (number) VALUES (length(%s) - %s)", ("x" * size, number))
        passed.append(number)

    with pytest.raises(IntegrityError):
        await apply(engine, [(insert_large, number) for number in (1, 2, 1, 3, 4, 5)], **options)
    assert passed == [1, 2, 1, 3]
