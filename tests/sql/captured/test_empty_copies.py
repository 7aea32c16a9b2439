"""A SQL sink creates the copy of an empty captured table, with the columns that its records would have given it."""

from __future__ import annotations

import pytest

pytestmark = pytest.mark.external

COLUMNS = """(id int PRIMARY KEY, a bool, b int2, c int8, d real, e float8, f varchar(5), g bytea, h date, i time,
j timestamp, k timestamptz, l interval, m jsonb, n uuid, o numeric, p numeric(9, 2), q int[], r date[],
twice int GENERATED ALWAYS AS (id * 2) STORED, bits bit(3), spot point, clock timetz)"""
TYPES = """SELECT attname::text, format_type(atttypid, atttypmod) FROM pg_attribute
WHERE attrelid = 'copy.{}'::regclass AND attnum > 0"""


def copy_of(shop, *tables: str) -> dict[str, str]:
    """Capture these tables, and return the settings of a sink that copies them into the schema `copy`."""
    shop.config |= {"defaults": "0.7", "table.include.list": f"public.({'|'.join(tables)})"}
    shop.capture("CREATE SCHEMA copy")
    return {
        "name": f"copy-{shop.prefix}",
        "connector.class": "JdbcSink",
        "defaults": "0.7",
        "topics": ",".join(f"{shop.prefix}.public.{table}" for table in tables),
        "connection.url": f"jdbc:postgresql://127.0.0.1:{shop.config['database.port']}/postgres",
        "connection.user": "postgres",
        "table.name.format": "copy.${source.table}",
    }


def test_an_empty_table_gets_the_same_copy_as_a_table_with_rows(shop):
    shop.run(f"CREATE TABLE empty {COLUMNS}; CREATE TABLE filled {COLUMNS}; INSERT INTO filled (id) VALUES (1)")
    sink = copy_of(shop, "empty", "filled")
    assert not shop.rig.once(sink).trace
    expected = set(shop.run(TYPES.format("filled")))
    assert {name for name, _ in expected ^ set(shop.run(TYPES.format("empty")))} == {"bits", "spot", "clock"}

    shop.capture("INSERT INTO empty (id) VALUES (1), (2)", "DELETE FROM empty WHERE id = 1")
    assert not shop.rig.once(sink).trace
    assert set(shop.run(TYPES.format("empty"))) == expected
    assert shop.run("SELECT id, twice FROM copy.empty") == [(2, 4)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key", "migration", "value"),
    [
        ("", "ADD PRIMARY KEY (id)", "0"),
        ("PRIMARY KEY", "DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (a)", "0"),
        ("PRIMARY KEY", "ALTER a TYPE text", "x"),
    ],
)
def test_a_copy_follows_a_migration_before_the_first_row(shop, key, migration, value):
    shop.run(f"CREATE TABLE t (id int {key}, a int); ALTER TABLE t REPLICA IDENTITY FULL")
    sink = copy_of(shop, "t")
    assert not shop.rig.once(sink).trace
    assert shop.run("TABLE copy.t") == []
    shop.capture(f"ALTER TABLE t {migration}", "INSERT INTO t VALUES (1, '1')", f"UPDATE t SET a = '{value}'")
    assert not shop.rig.once(sink).trace
    assert shop.run("SELECT to_jsonb(t) FROM copy.t") == shop.run("SELECT to_jsonb(t) FROM t")


def test_the_changes_of_a_table_without_a_key_stay_in_order(shop):
    shop.run("CREATE TABLE t (n int, v int); ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t VALUES (0, 0)")
    shop.config |= {"topic.creation.default.partitions": "5", "producer.override.sticky.partitioning.linger.ms": "0"}
    sink = copy_of(shop, "t")
    shop.capture("INSERT INTO t SELECT generate_series(1, 30), 0", "UPDATE t SET v = 1", "DELETE FROM t WHERE n > 20")
    assert shop.rows('SELECT DISTINCT _partition FROM "shop.public.t"') == [(0,)]
    assert not shop.rig.once(sink).trace
    assert shop.run("TABLE copy.t ORDER BY n") == shop.run("TABLE t ORDER BY n")
