"""What a view refuses to do to tables, and what a crash leaves."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import Engine, create_engine, select

from moldau.eventstore.errors import StoreError
from moldau.eventstore.positions import Position
from moldau.eventstore.projections.checkpoints import PROJECTIONS, REBUILDING, CheckpointConflict
from moldau.eventstore.projections.database import DatabaseUnavailable
from moldau.eventstore.projections.lineage import Lineage, Source
from moldau.eventstore.projections.view_database import ViewDatabase
from moldau.eventstore.records import Recorded
from tests.support.apps.account_views import BALANCES, balances


def balances_view(database: str | Engine) -> ViewDatabase:
    return ViewDatabase(BALANCES.name, BALANCES.tables, BALANCES.apply, database)


def open_view(view: ViewDatabase, topic_id: str, partitions: int, *, rebuild: bool) -> Position:
    view.open(Lineage({topic_id: Source.unread("accounts", Position((0,) * partitions, topic_id))}), rebuild=rebuild)
    return view.position(topic_id)


def advance(view: ViewDatabase, position: Position, events: Sequence[Recorded] = ()) -> None:
    def change(_: object, lineage: Lineage) -> Sequence[Recorded]:
        (source,) = lineage.sources.values()
        source.place = str(position)
        return events

    view.advance(change)


def test_tables_of_others_are_left_alone(tmp_path: Path) -> None:
    engine = create_engine(f"sqlite:///{tmp_path}/view.db")
    balances.create(engine)
    with engine.begin() as database:
        database.execute(balances.insert().values(account="x", balance=1))
    with pytest.raises(StoreError, match="balances exists and holds rows"):
        open_view(balances_view(engine), "one", 1, rebuild=True)
    with engine.begin() as database:
        assert len(database.execute(select(balances)).all()) == 1
    engine.dispose()


def test_a_view_of_a_recreated_topic_must_be_rebuilt(tmp_path: Path) -> None:
    view = balances_view(f"sqlite:///{tmp_path}/view.db")
    assert open_view(view, "one", 2, rebuild=False) == Position((0, 0))
    advance(view, Position((3, 4)))
    assert open_view(view, "one", 2, rebuild=False) == Position((3, 4))
    with pytest.raises(StoreError, match="rebuild it"):
        open_view(view, "two", 2, rebuild=False)
    assert open_view(view, "two", 1, rebuild=True) == Position((0,))
    view.database.close()


def test_a_rebuild_that_crashed_while_recreating_tables_starts_empty(tmp_path: Path) -> None:
    view = balances_view(f"sqlite:///{tmp_path}/view.db")
    open_view(view, "one", 1, rebuild=False)
    with view.database.engine.begin() as database:
        database.execute(balances.insert().values(account="old", balance=1))
        database.execute(PROJECTIONS.update().values(position=REBUILDING))
    assert open_view(view, "one", 1, rebuild=False) == Position((0,))
    with view.database.engine.begin() as database:
        assert database.execute(select(balances)).all() == []
    view.database.close()


def test_a_stale_checkpoint_is_rejected(tmp_path: Path) -> None:
    view = balances_view(f"sqlite:///{tmp_path}/view.db")
    open_view(view, "one", 1, rebuild=False)
    other = balances_view(view.database.engine)
    open_view(other, "one", 1, rebuild=False)
    advance(other, Position((5,)))
    with pytest.raises(CheckpointConflict):
        advance(view, Position((6,)))
    assert open_view(view, "one", 1, rebuild=False) == Position((5,))
    view.database.close()


@pytest.mark.parametrize(
    ("address", "words"),
    [
        ("nonsense", "not a valid SQLAlchemy database URL"),
        ("nodb://x", "not a valid SQLAlchemy database URL"),
        ("mysql://x/y", r"driver is not installed \(no module named MySQLdb\): install the package"),
    ],
)
def test_an_invalid_url_or_a_missing_driver_is_explained(address: str, words: str) -> None:
    with pytest.raises(StoreError, match=words):
        balances_view(address)


def test_opening_fails_while_the_database_is_away_and_works_later(tmp_path: Path) -> None:
    view = balances_view(f"sqlite:///{tmp_path}/later/view.db")
    with pytest.raises(DatabaseUnavailable, match="cannot be reached: unable to open"):
        open_view(view, "one", 1, rebuild=False)
    assert not view.opened
    (tmp_path / "later").mkdir()
    assert open_view(view, "one", 1, rebuild=False) == Position((0,))
    view.database.close()


def test_a_lock_that_another_one_holds_is_waited_for(tmp_path: Path) -> None:
    view = balances_view(f"sqlite:///{tmp_path}/view.db?timeout=0.01")
    open_view(view, "one", 1, rebuild=False)
    with closing(sqlite3.connect(tmp_path / "view.db", isolation_level=None)) as other:
        other.execute("BEGIN IMMEDIATE")
        with pytest.raises(DatabaseUnavailable, match="conflict with another transaction: database is locked"):
            advance(view, Position((1,)))
        other.execute("ROLLBACK")
    advance(view, Position((1,)))
    view.database.close()
