"""No handler and no split event leaves half of a transaction in a view."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import pytest
from sqlalchemy import Connection, Engine, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from moldau.eventstore import MemoryLog, Projection, Recorded, StoreError
from moldau.eventstore.projections import runner
from tests.eventstore.projections.journal import (
    ENTRIES,
    Paid,
    Sent,
    in_loop,
    journal,
    numbers,
    projected,
    shop,
)


def ignore_duplicate(database: Connection) -> None:
    conflict = "OR ROLLBACK" if database.dialect.name == "sqlite" else ""
    with suppress(IntegrityError):
        database.execute(text(f"INSERT {conflict} INTO entries (number) VALUES (2)"))


def roll_session_back(database: Connection) -> None:
    session = Session(database)
    session.execute(ENTRIES.select()).all()
    session.rollback()


def commit_and_ignore_the_error(database: Connection) -> None:
    with suppress(StoreError):
        database.commit()


def commit_in_sql(database: Connection) -> None:
    database.execute(text(" commit"))


def view_that(ends: Callable[[Connection], None], **options: int) -> Projection:
    view = journal(Paid, **options)

    @view.on(Sent)
    def sent(database: Connection, recorded: Recorded) -> None:
        database.execute(ENTRIES.insert().values(number=recorded.event.number))
        ends(database)

    return view


@pytest.mark.slow
@pytest.mark.parametrize(
    "ends", [ignore_duplicate, roll_session_back, Connection.commit, commit_and_ignore_the_error, commit_in_sql]
)
@in_loop
async def test_a_handler_cannot_end_the_transaction(database: Engine, ends: Callable[[Connection], None]) -> None:
    async with shop(MemoryLog()) as store:
        await store.append("a", [Paid(1), Sent(2)])
        for engine in (database, database.execution_options(isolation_level="AUTOCOMMIT")):
            with pytest.raises(StoreError, match="committed or rolled back"):
                await projected(view_that(ends), store, engine)
            assert numbers(database) == []
        await store.append("b", [Paid(3)])
        assert await projected(view_that(ends, version=2, max_parked=1), store, database) == [1, 3]


@in_loop
async def test_sessions_may_commit_and_roll_back_to_a_savepoint(database: Engine) -> None:
    def use_sessions(connection: Connection) -> None:
        with Session(connection, join_transaction_mode="create_savepoint") as session:
            session.execute(ENTRIES.delete())
            session.rollback()
        with Session(connection) as session:
            session.execute(ENTRIES.insert().values(number=3))
            session.commit()

    async with shop(MemoryLog()) as store:
        await store.append("a", [Paid(1), Sent(2)])
        assert await projected(view_that(use_sessions), store, database) == [1, 2, 3]


@in_loop
async def test_the_parts_of_a_split_event_stay_together(database: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "EVENTS_PER_TRANSACTION", 1)
    async with shop(log := MemoryLog()) as old, shop(log, Paid, sent=lambda _: [Paid(2), Paid(3)]) as new:
        await old.append("a", [Paid(1), Sent(0), Paid(4)])
        with pytest.raises(ValueError, match="private"):
            await projected(journal(Paid, failing=[3]), new, database)
        assert await projected(journal(Paid, failing=[3], max_parked=2), new, database) == [1]
        await journal().replay(database)
        assert await projected(journal(Paid), new, database) == [1, 2, 3, 4]
