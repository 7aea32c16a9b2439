"""A view has each event once: after errors, rebuilt, interrupted, run twice at the same time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Connection, Engine, create_engine, event, inspect, select

from moldau.client.errors import Unreachable
from moldau.eventstore import EventsDeleted, MemoryLog, Position, Progress, Projection, Recorded, Store
from moldau.eventstore.errors import UnknownEvent
from moldau.eventstore.feed import EventFeed
from moldau.eventstore.logs.log import EncodedEvent, EventPage
from moldau.eventstore.projections import runner
from moldau.eventstore.projections.database import DatabaseUnavailable
from moldau.eventstore.projections.view_database import ViewDatabase
from tests.eventstore.projections.test_view_database import advance, balances_view, open_view
from tests.support.apps.account_views import BALANCES, balances
from tests.support.apps.accounts import EVENTS, Deposited, Opened


def rows(url: str) -> dict[str, int]:
    engine = create_engine(url)
    with engine.begin() as database:
        found = {row.account: row.balance for row in database.execute(select(balances))}
    engine.dispose()
    return found


def run(
    case: Callable[[Store], Awaitable[None]], partitions: int = 1, accounts: str = "abc", deposits: int = 5
) -> None:
    async def main() -> None:
        async with Store("accounts", EVENTS, log=MemoryLog(partitions)) as store:
            for account in accounts:
                await store.append(account, [Opened(account), *[Deposited(1)] * deposits])
            await case(store)

    asyncio.run(main())


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_view_is_brought_up_to_date(tmp_path: Path, partitions: int) -> None:
    url = f"sqlite:///{tmp_path}/view.db"

    async def case(store: Store) -> None:
        for deposits in (5, 6, 6):
            await BALANCES.run(store, url, once=True)
            assert rows(url) == {"a": deposits, "b": 5, "c": 5}
            if deposits == 5:
                await store.append("a", [Deposited(1)])

    run(case, partitions)


def test_a_failing_handler_rolls_back_its_transaction(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    url = f"sqlite:///{tmp_path}/view.db"
    monkeypatch.setattr(runner, "EVENTS_PER_TRANSACTION", 4)

    async def case(store: Store) -> None:
        view = Projection("balances", BALANCES.tables)
        view.on(Opened)(lambda database, recorded: BALANCES.apply(database, [recorded]))
        seen = 0

        def fails(database: Connection, recorded: Recorded) -> None:
            nonlocal seen
            seen += 1
            if seen == 7:
                raise ValueError("a bug")
            BALANCES.apply(database, [recorded])

        view.on(Deposited)(fails)
        with pytest.raises(ValueError, match="a bug") as caught:
            await view.run(store, url, once=True)
        assert caught.value.__notes__ == ["projection balances, at version 3 of stream 'b'"]
        assert rows(url) == {"a": 5, "b": 1}  # two transactions of four events
        await BALANCES.run(store, url, once=True)
        assert rows(url) == {"a": 5, "b": 5, "c": 5}

    run(case)


def test_a_rebuild_that_was_interrupted_goes_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    url = f"sqlite:///{tmp_path}/view.db"
    monkeypatch.setattr(runner, "EVENTS_PER_TRANSACTION", 4)

    async def case(store: Store) -> None:
        await BALANCES.run(store, url, once=True)
        told: list[Progress] = []

        await BALANCES.run(store, url, once=True, rebuild=True, progress=told.append)
        assert [(each.done, each.total) for each in told] == [(4, 18), (8, 18), (12, 18), (16, 18), (18, 18)]
        assert told[-1].seconds_left == 0
        told.clear()
        with pytest.raises(RuntimeError):
            await BALANCES.run(store, url, once=True, rebuild=True, progress=interrupt_at(8))
        assert sum(rows(url).values()) == 6
        await BALANCES.run(store, url, once=True, progress=told.append)
        assert [each.done for each in told] == [12, 16, 18]
        assert rows(url) == {"a": 5, "b": 5, "c": 5}

    run(case)


def interrupt_at(done: int) -> Callable[[Progress], None]:
    def look(progress: Progress) -> None:
        if progress.done >= done:
            raise RuntimeError("enough")

    return look


def test_two_runs_at_once_count_each_event_once(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/view.db"

    async def case(store: Store) -> None:
        await BALANCES.run(store, url, once=True)
        tasks = [asyncio.create_task(BALANCES.run(store, url)) for _ in range(2)]
        for _ in range(30):
            await store.append("a", [Deposited(1)])
            await asyncio.sleep(0)
        await BALANCES.run(store, url, once=True)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        assert rows(url) == {"a": 35, "b": 5, "c": 5}

    run(case)


def test_an_event_has_one_handler() -> None:
    with pytest.raises(ValueError, match="Opened already has a handler"):
        BALANCES.on(Opened)(lambda _database, _recorded: None)


def test_a_database_that_goes_away_is_waited_for(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    url = f"sqlite:///{tmp_path}/view.db"
    monkeypatch.setattr(runner, "_FIRST_PAUSE_S", 0.001)
    advance = ViewDatabase.advance
    away = [1, 1, 1]

    def sometimes(view: ViewDatabase, *arguments: Any) -> None:
        if away:
            away.pop()
            raise DatabaseUnavailable("the connection broke")
        advance(view, *arguments)

    monkeypatch.setattr(ViewDatabase, "advance", sometimes)

    async def case(store: Store) -> None:
        await BALANCES.run(store, url, once=True)
        assert rows(url) == {"a": 5, "b": 5, "c": 5}

    run(case)
    assert away == []


def test_a_cluster_that_is_away_with_the_database_is_waited_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One machine may run both, and start anew."""
    url = f"sqlite:///{tmp_path}/view.db"
    monkeypatch.setattr(runner, "_FIRST_PAUSE_S", 0.001)
    advance = ViewDatabase.advance
    end = EventFeed.end
    away: list[Exception] = []

    def breaks(view: ViewDatabase, *arguments: Any) -> None:
        monkeypatch.setattr(ViewDatabase, "advance", advance)
        away.extend([Unreachable("nothing listens")] * 2)
        raise DatabaseUnavailable("the connection broke")

    async def sometimes(feed: EventFeed) -> Position:
        if away:
            raise away.pop()
        return await end(feed)

    monkeypatch.setattr(ViewDatabase, "advance", breaks)
    monkeypatch.setattr(EventFeed, "end", sometimes)

    async def case(store: Store) -> None:
        await BALANCES.run(store, url, once=True)
        assert rows(url) == {"a": 5, "b": 5, "c": 5}

    run(case)
    assert away == []


def test_a_view_is_rebuilt_also_if_the_database_goes_away_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"sqlite:///{tmp_path}/view.db"
    monkeypatch.setattr(runner, "_FIRST_PAUSE_S", 0.001)
    begin = ViewDatabase.open

    def breaks(view: ViewDatabase, _unread: object, **_: bool) -> None:
        monkeypatch.setattr(ViewDatabase, "open", begin)
        view.opened = True
        raise DatabaseUnavailable("the connection broke")

    async def case(store: Store) -> None:
        await BALANCES.run(store, url, once=True)
        engine = create_engine(url)
        with engine.begin() as database:
            database.execute(balances.update().values(balance=99))
        engine.dispose()
        monkeypatch.setattr(ViewDatabase, "open", breaks)
        await BALANCES.run(store, url, once=True, rebuild=True)
        assert rows(url) == {"a": 5, "b": 5, "c": 5}

    run(case)


def test_unknown_events_are_skipped_unless_they_have_a_handler(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/view.db"

    async def case(store: Store) -> None:
        values = [b'{"type":"new"}', b'{"name":"\xe4","type":"new"}']
        await store.parts.log.append(
            "a", [EncodedEvent(type, value) for type in ("new", "") for value in values], 6, ""
        )
        await store.parts.log.append("b", [EncodedEvent("new", b'{"deep":' + b"[" * 100_000)], 6, "")
        await store.append("a", [Deposited(1)])
        await BALANCES.run(store, url, once=True)
        assert rows(url)["a"] == 6
        await store.parts.log.append("a", [EncodedEvent("deposited", b'{"type":"deposited"}')], 11, "")
        with pytest.raises(UnknownEvent):
            await BALANCES.run(store, url, once=True)

    run(case)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("database", "rebuild"),
    [
        pytest.param("sqlite", False, marks=pytest.mark.prove),
        pytest.param("sqlite", True, marks=pytest.mark.prove),
        pytest.param("postgresql", False, marks=pytest.mark.external),
        pytest.param("postgresql", True, marks=pytest.mark.external),
    ],
    indirect=["database"],
)
def test_a_second_process_may_run_before_any_statement(database: Engine, rebuild: bool) -> None:
    # The engines serve all rounds, because a new one compiles each statement again.
    is_sqlite = database.dialect.name == "sqlite"
    impatient = create_engine(
        database.url.update_query_dict({"timeout": "0"} if is_sqlite else {"options": "-clock_timeout=10"})
    )

    def take_rows() -> dict[str, int]:
        """Return the view's rows, and drop all tables."""
        with impatient.begin() as connection:
            found = {row.account: row.balance for row in connection.execute(select(balances))}
            for table in inspect(connection).get_table_names():
                connection.exec_driver_sql(f"DROP TABLE {table}")
        return found

    async def case(store: Store) -> None:
        events = [each async for each in store.read_all()]

        @event.listens_for(database, "before_cursor_execute")
        def overtake(*_: Any) -> None:
            if next(statements) == moment:
                other = balances_view(impatient)
                with suppress(DatabaseUnavailable):  # the first one holds the lock
                    at = open_view(other, store.identity, 1, rebuild=rebuild)
                    advance(other, events[-1].position, events[at.offsets[0] :])
                other.database.close()

        for moment in count():
            statements = count()
            await BALANCES.run(store, database, once=True)
            assert take_rows() == {"a": 1}, moment
            if next(statements) <= moment:
                return

    try:
        run(case, accounts="a", deposits=1)
    finally:
        impatient.dispose()


def test_a_failed_handler_loses_no_event_on_an_autocommit_engine(empty_database: Callable[[], str]) -> None:
    url = empty_database()
    engine = create_engine(url, isolation_level="AUTOCOMMIT")
    faulty = Projection("balances", BALANCES.tables)
    faulty.on(Opened)(lambda database, recorded: BALANCES.apply(database, [recorded]))

    @faulty.on(Deposited)
    def fails(database: Connection, recorded: Recorded) -> None:
        raise ValueError("a bug")

    async def case(store: Store) -> None:
        with pytest.raises(ValueError, match="a bug"):
            await faulty.run(store, engine, once=True)
        await BALANCES.run(store, engine, once=True)

    run(case)
    engine.dispose()
    assert rows(url) == {"a": 5, "b": 5, "c": 5}


def delete_before(store: Store, start: int, on_fetch: Callable[[], None] = lambda: None) -> None:
    """Have the store's log behave as after DeleteRecords."""
    fetch = store.parts.log.fetch

    async def truncated(partition: int, offset: int, wait_s: float = 0) -> EventPage:
        on_fetch()
        return (await fetch(partition, max(offset, start), wait_s))._replace(start_offset=start)

    store.parts.log.fetch = truncated  # type: ignore[method-assign]


def test_a_view_stops_before_deleted_events(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    url = f"sqlite:///{tmp_path}/view.db"

    async def case(store: Store) -> None:
        await BALANCES.run(store, url, once=True)
        await store.append("a", [Deposited(10), Deposited(20), Deposited(100)])
        delete_before(store, 20)
        with pytest.raises(EventsDeleted, match="would miss events: accounts-0: offsets 18 to 19 were deleted"):
            await BALANCES.run(store, url, once=True)
        assert rows(url)["a"] == 5
        await BALANCES.run(store, url, once=True, skip_deleted=True)
        assert rows(url)["a"] == 105
        assert caplog.text.count("offsets 18 to 19 were deleted") == 1

    run(case)


def test_new_readers_of_a_truncated_topic_warn(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    url = f"sqlite:///{tmp_path}/view.db"

    async def case(store: Store) -> None:
        delete_before(store, 6)
        await BALANCES.run(store, url, once=True)
        assert rows(url) == {"b": 5, "c": 5}
        assert len([each async for each in store.read_all()]) == 12
        assert caplog.text.count("accounts-0: offsets 0 to 5 were deleted") == 2

    run(case)


def test_deleted_events_that_another_process_applied_do_not_stop_a_view(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/view.db"

    async def case(store: Store) -> None:
        await BALANCES.run(store, url, once=True)
        await store.append("a", [Deposited(10), Deposited(100)])
        events = [each async for each in store.read_all()]

        def overtake() -> None:
            other = ViewDatabase(BALANCES.name, BALANCES.tables, BALANCES.apply, url)
            at = open_view(other, store.identity, 1, rebuild=False)
            if at.offsets == (18,):
                advance(other, events[18].position, events[18:19])
            other.database.close()

        delete_before(store, 19, overtake)
        await BALANCES.run(store, url, once=True)
        assert rows(url)["a"] == 115

    run(case)
