"""What a view refuses to do to tables, and what a crash leaves."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import Engine, create_engine, select

from moldau.eventstore.errors import StoreError
from moldau.eventstore.positions import Position
from moldau.eventstore.projections.checkpoints import PROJECTIONS, REBUILDING, CheckpointConflict
from moldau.eventstore.projections.database import DatabaseUnavailable
from moldau.eventstore.projections.view_database import ViewDatabase
from tests.support.apps.account_views import BALANCES, balances


def balances_view(database: str | Engine) -> ViewDatabase:
    return ViewDatabase(BALANCES.name, BALANCES.tables, BALANCES.apply, database)


def test_tables_of_others_are_left_alone(tmp_path: Path) -> None:
    engine = create_engine(f"sqlite:///{tmp_path}/view.db")
    balances.create(engine)
    with engine.begin() as database:
        database.execute(balances.insert().values(account="x", balance=1))
    with pytest.raises(StoreError, match="balances exists and holds rows"):
        balances_view(engine).open("one", 1, rebuild=True)
    with engine.begin() as database:
        assert len(database.execute(select(balances)).all()) == 1
    engine.dispose()


def test_a_view_of_a_recreated_topic_must_be_rebuilt(tmp_path: Path) -> None:
    view = balances_view(f"sqlite:///{tmp_path}/view.db")
    assert view.open("one", 2, rebuild=False) == Position((0, 0))
    view.advance(Position((0, 0)), Position((3, 4)), [])
    assert view.open("one", 2, rebuild=False) == Position((3, 4))
    with pytest.raises(StoreError, match="rebuild it"):
        view.open("two", 2, rebuild=False)
    assert view.open("two", 1, rebuild=True) == Position((0,))
    view.close()


def test_a_rebuild_that_crashed_while_recreating_tables_starts_empty(tmp_path: Path) -> None:
    view = balances_view(f"sqlite:///{tmp_path}/view.db")
    view.open("one", 1, rebuild=False)
    with view.database.engine.begin() as database:
        database.execute(balances.insert().values(account="old", balance=1))
        database.execute(PROJECTIONS.update().values(position=REBUILDING))
    assert view.open("one", 1, rebuild=False) == Position((0,))
    with view.database.engine.begin() as database:
        assert database.execute(select(balances)).all() == []
    view.close()


def test_a_stale_checkpoint_is_rejected(tmp_path: Path) -> None:
    view = balances_view(f"sqlite:///{tmp_path}/view.db")
    view.open("one", 1, rebuild=False)
    view.advance(Position((0,)), Position((5,)), [])
    with pytest.raises(CheckpointConflict):
        view.advance(Position((0,)), Position((6,)), [])
    assert view.open("one", 1, rebuild=False) == Position((5,))
    view.close()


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
        view.open("one", 1, rebuild=False)
    assert not view.opened
    (tmp_path / "later").mkdir()
    assert view.open("one", 1, rebuild=False) == Position((0,))
    view.close()


def test_a_lock_that_another_one_holds_is_waited_for(tmp_path: Path) -> None:
    view = balances_view(f"sqlite:///{tmp_path}/view.db?timeout=0.01")
    begin = view.open("one", 1, rebuild=False)
    with closing(sqlite3.connect(tmp_path / "view.db", isolation_level=None)) as other:
        other.execute("BEGIN IMMEDIATE")
        with pytest.raises(DatabaseUnavailable, match="conflict with another transaction: database is locked"):
            view.advance(begin, Position((1,)), [])
        other.execute("ROLLBACK")
    view.advance(begin, Position((1,)), [])
    view.close()
