"""A migration commits between two steps with which a chunk is read."""

from __future__ import annotations

import json

import pytest

from moldau.connect.cdc.postgresql import catalog
from moldau.connect.cdc.postgresql.chunks import PostgresChunks
from tests.support.apps.postgres_capture import Run

pytestmark = pytest.mark.external

RENAME = "ALTER TABLE t RENAME a TO b"


@pytest.fixture
def rereading(database):
    database.run("CREATE TABLE t (id int PRIMARY KEY, a int)", "INSERT INTO t VALUES (1, 7)")
    with Run(database, {"table.poll.interval.ms": "1"}) as run:
        run.drain()
        database.run("ALTER TABLE t ALTER a TYPE bigint USING a + 1")
        yield run


def assert_renamed(run):
    run.until(lambda: run.records[-1].value["after"] == {"id": 1, "b": 8})
    assert [step[:2] for step in json.loads(dict(run.records[-1].headers)["moldau.renames"])] == [["a", "b"]]


def test_a_rename_between_two_catalog_queries_is_no_drop(rereading, database, monkeypatch):
    read_facts = catalog.read_facts
    read_chunk = PostgresChunks.read_chunk

    def read_and_rename(*arguments):
        monkeypatch.setattr(catalog, "read_facts", read_facts)
        facts = read_facts(*arguments)
        database.run(RENAME)
        return facts

    def read_first_chunk(self, *arguments):
        monkeypatch.setattr(PostgresChunks, "read_chunk", read_chunk)
        monkeypatch.setattr(catalog, "read_facts", read_and_rename)
        chunk = read_chunk(self, *arguments)
        return chunk and chunk._replace(log_end=0)  # it is sent before the next look at the catalog

    monkeypatch.setattr(PostgresChunks, "read_chunk", read_first_chunk)
    assert_renamed(rereading)


def test_a_chunk_from_before_a_rename_does_not_stand_for_it(rereading, database, monkeypatch):
    read_chunk = PostgresChunks.read_chunk

    def read_and_rename(self, *arguments):
        if (chunk := read_chunk(self, *arguments)) is None:
            return None
        monkeypatch.setattr(PostgresChunks, "read_chunk", read_chunk)
        database.run(RENAME)
        end = self.log_end()
        self._context.watch.look([arguments[0].table], lambda: end)
        return chunk._replace(log_end=end)

    monkeypatch.setattr(PostgresChunks, "read_chunk", read_and_rename)
    assert_renamed(rereading)
