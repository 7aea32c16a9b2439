"""A SQL sink gives the same tables, and rejects the same records, under any batching."""

from __future__ import annotations

import random
from typing import Any

import pytest

from moldau.connect import SinkRecord
from moldau.connect.sql.postgresql import dialect as postgresql_module
from moldau.connect.sql.sink.statement_groups import by_key, without_repeats
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.test_connector import UPSERT, records, run
from tests.support.scale import seed_range

TABLES = {
    "plain": "CREATE TABLE t (id int PRIMARY KEY, a int, b int)",
    "not null": "CREATE TABLE t (id int PRIMARY KEY, a int NOT NULL, b int)",
    "check": "CREATE TABLE t (id int PRIMARY KEY, a int DEFAULT 0 CHECK (a > 0), b int)",
    "unique": "CREATE TABLE t (id int PRIMARY KEY, a int UNIQUE, b int)",
    "cascade": "CREATE TABLE t (id int PRIMARY KEY, a int REFERENCES t ON DELETE CASCADE, b int)",
}
OF_POSTGRESQL = {
    "view": "CREATE TABLE u (id int PRIMARY KEY, a int NOT NULL, b int); CREATE VIEW t AS SELECT * FROM u",
    "deferred unique": "CREATE TABLE t (id int PRIMARY KEY, a int UNIQUE DEFERRABLE INITIALLY DEFERRED, b int)",
    "deferred key": "CREATE TABLE t (id int PRIMARY KEY, a int REFERENCES t DEFERRABLE INITIALLY DEFERRED, b int)",
    "partitions": """CREATE TABLE t (id int PRIMARY KEY, a int, b int) PARTITION BY RANGE (id);
        CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (4);
        CREATE TABLE high PARTITION OF t FOR VALUES FROM (4) TO (7)""",
    "trigger": """CREATE TABLE t (id int PRIMARY KEY, a int, b int);
        CREATE FUNCTION count_changes() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN NEW.b = coalesce(OLD.b, 0) + 1; RETURN NEW; END $$;
        CREATE TRIGGER counted BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION count_changes()""",
}


def _records(chance: random.Random) -> list[SinkRecord]:
    pairs: list[tuple[Any, Any]] = []
    while len(pairs) < 30:
        fields = chance.choice([None, "ab", "ab", "ab", "a", "b"])
        for _ in range(chance.randint(1, 5)):
            key = chance.randrange(8)
            value = fields and {name: chance.choice([None, *range(8), *range(8)]) for name in fields}
            pairs.append((chance.choice([key, str(key)]), value))
    return records(*pairs)


def _check(target: Target, definition: str, seed: int) -> None:
    chance = random.Random(f"{definition} {seed}")
    given = _records(chance)
    settings = UPSERT | {"insert.mode": "insert" if seed % 3 == 2 else "upsert"}
    results = []
    for batch in (1, chance.randint(2, 12), len(given)):
        group = run(target, settings, given, batch=batch)
        results.append((target.sql("SELECT * FROM t ORDER BY id"), sorted(each.offset for each in group.refused)))
        target.sql("DELETE FROM t")
        target.sql("DELETE FROM moldau_connect_offsets")
    assert results[0] == results[1] == results[2], f"seed {seed}"


@pytest.mark.slow
@pytest.mark.parametrize("kind", [*TABLES, *OF_POSTGRESQL])
def test_the_postgresql_table_is_the_same_for_any_batching(
    postgresql: Target, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(postgresql_module, "_COPY_ROWS", 2)  # a single record still takes the simple path
    monkeypatch.setattr(postgresql_module, "_STAGE_ROWS", 2)
    postgresql.sql((TABLES | OF_POSTGRESQL)[kind])
    for seed in seed_range("sql_batchings", test=1, prove=200):
        _check(postgresql, kind, seed)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["not null", "unique"])
def test_the_sqlite_table_is_the_same_for_any_batching(sqlite: Target, kind: str) -> None:
    sqlite.sql(TABLES[kind])
    for seed in seed_range("sql_batchings", test=1, prove=200):
        _check(sqlite, kind, seed)


def test_a_child_that_moved_survives_the_deletion_of_its_parent(postgresql: Target) -> None:
    postgresql.sql(f"{TABLES['cascade']}; INSERT INTO t VALUES (1, NULL), (2, NULL), (3, 1), (4, 3)")
    run(postgresql, UPSERT, records((3, {"a": 2}), (1, None)))
    assert postgresql.sql("SELECT id FROM t ORDER BY id") == [(2,), (3,), (4,)]


@pytest.mark.parametrize("count", [1, 150])
def test_a_partial_upsert_keeps_not_null_columns(target: Target, count: int) -> None:
    target.sql(TABLES["not null"])
    target.sql(f"INSERT INTO t VALUES {', '.join(f'({key}, 5, 0)' for key in range(count))}")
    group = run(target, UPSERT, records(*((key, {"b": 1}) for key in range(count + 1))), batch=200)
    assert [each.offset for each in group.refused] == [count]
    assert target.sql("SELECT a, b, count(*) FROM t GROUP BY a, b") == [(5, 1, count)]


def test_grouping_keeps_each_change_and_the_order_of_each_key() -> None:
    chance = random.Random(0)
    for size in range(60):
        forms = chance.choices([("a",), None, ("b",)], [5, 1, 1], k=size)
        keys = chance.choices(range(12), k=size)
        groups = by_key(forms, keys)
        assert all(len({forms[index] for index in group}) == 1 for group in groups)
        applied = [index for group in groups for index in group]
        assert sorted(applied, key=keys.__getitem__) == sorted(range(size), key=keys.__getitem__)


def test_only_the_changes_of_one_key_keep_their_order() -> None:
    write = ("a",)
    delete = None
    assert by_key([write, delete, write, write], [1, 1, 2, 1]) == [[0, 2], [1], [3]]
    assert list(without_repeats([1, 2, 1, 3])) == [slice(0, 2), slice(2, 4)]
