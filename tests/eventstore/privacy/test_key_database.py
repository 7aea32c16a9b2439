"""How long a key database keeps its connections."""

from __future__ import annotations

import gc
import sqlite3

import pytest

from moldau.eventstore.privacy.key_database import KeyDatabase


def test_keys_in_memory_outlast_a_disconnect_and_are_closed_with_their_owner() -> None:
    database = KeyDatabase("sqlite://", "people")
    database.create_tables()
    key = database.add_key("ann")
    database.disconnect()
    assert database.rows(["ann"]) == {"ann": key}
    with database._engine.connect() as connection:
        driver = connection.connection.driver_connection
    del database
    gc.collect()
    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        driver.execute("SELECT 1")
