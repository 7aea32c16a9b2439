"""Databases for views."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import pytest
from sqlalchemy import Engine, create_engine, event

from moldau.eventstore.projections import runner
from tests.support.apps.postgresql import PostgreSQL


@pytest.fixture(scope="session")
def postgresql() -> Iterator[PostgreSQL]:
    server = PostgreSQL()
    yield server
    server.stop()


@pytest.fixture(params=["sqlite", "postgresql"])
def empty_database(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[], str]:
    """Returns the address of an empty database at each call."""
    if request.param == "sqlite":
        numbers = count()
        return lambda: f"sqlite:///{tmp_path}/{next(numbers)}.db"
    server = request.getfixturevalue("postgresql")
    return lambda: server.emptied().replace("postgresql:", "postgresql+psycopg:")


@pytest.fixture(params=["sqlite", "postgresql"])
def database(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Engine]:
    """An empty database. Idle views look at it often."""
    monkeypatch.setattr(runner, "_IDLE_CHECK_S", 0.02)
    if request.param == "sqlite":
        engine = create_engine(f"sqlite:///{tmp_path}/view.db")
        event.listen(engine, "connect", lambda driver, _: driver.execute("PRAGMA synchronous = OFF"))
    else:
        url = request.getfixturevalue("postgresql").emptied()
        engine = create_engine(url.replace("postgresql:", "postgresql+psycopg:"))
    yield engine
    engine.dispose()
