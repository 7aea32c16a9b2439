"""A column that the column lists begin to select gets its values in older rows too."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ConfigError
from tests.connect.cdc.mysql.copies import assert_equal
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture
from tests.support.apps.mariadb import MariaDB
from tests.support.apps.postgres_capture import Database, Run, summary
from tests.support.apps.postgresql import PostgreSQL

pytestmark = pytest.mark.external

TABLES = (
    *(f"CREATE TABLE {table} (id int PRIMARY KEY, a int, b int)" for table in "tu"),
    *(f"INSERT INTO {table} VALUES (1, 2, 3)" for table in "tu"),
)


def test_mysql_reads_only_the_table_with_an_added_column_again(binlog_mariadb: MariaDB) -> None:
    binlog_mariadb.emptied()
    connector = MySqlCapture(binlog_mariadb)
    connector.sql(*TABLES)
    connector.settings["column.exclude.list"] = "shop.t.b"
    connector.run()
    connector.settings["column.exclude.list"] = "shop.u.a"
    assert connector.run() == [("r", {"id": 1, "a": 2, "b": 3})]
    assert_equal(connector, "t")
    assert connector.run() == []


def test_postgresql_reads_only_the_table_with_an_added_column_again(logical_server: PostgreSQL) -> None:
    database = Database(logical_server)
    with database.connection:
        database.run(*TABLES)
        run = Run(database, {"column.exclude.list": "public.t.b"})
        run.catch_up()
        run.settings["column.exclude.list"] = "public.u.a"
        run.catch_up()
        run.catch_up()
    assert summary(run.records[2:]) == [("r", 1, 2, 3)]


def test_postgresql_reads_a_table_again_when_a_generated_column_returns(logical_server: PostgreSQL) -> None:
    """The stream lacks such a column, so the comparison of the table's states does not show it."""
    database = Database(logical_server)
    with database.connection:
        database.run(*TABLES, "ALTER TABLE t ADD c int GENERATED ALWAYS AS (a * 2) STORED")
        run = Run(database)
        run.catch_up()
        database.run("UPDATE t SET a = 5")
        assert summary(run.catch_up({"column.exclude.list": "public.t.c"})) == [("u", 1, 5, 3)]
        assert summary(run.catch_up({"column.exclude.list": "public.t.none"})) == [("r", 1, 5, 3, 10)]


@pytest.mark.parametrize("has_queued_read", [False, True])
def test_initial_only_ends_although_a_column_was_added(logical_server: PostgreSQL, has_queued_read: bool) -> None:
    """It has no stream, and so cannot read in chunks."""
    database = Database(logical_server)
    with database.connection:
        database.run(*TABLES)
        run = Run(database, {"column.exclude.list": "public.t.b", "snapshot.mode": "initial_only"})
        run.catch_up()
        if has_queued_read:
            scans = '{"scans":[{"table":["public","t"],"is_reread":true}]}'
            run.positions.set(run.source.partition, {**run.position, "moldau_incremental": scans})
        with run:
            run.restart({"column.exclude.list": "public.t.none"}, once=True)
            assert [run.poll(), run.poll()] == [True, False]
    assert (len(run.records), run.source.counts["rereads"]) == (2, 0)


@pytest.mark.parametrize(
    ("setting", "rename", "table", "column"),
    [("column.exclude.list", "COLUMN ssn TO tax_id", "t", "tax_id"), ("column.mask.with.3.chars", "TO u", "u", "ssn")],
)
def test_a_hidden_column_that_is_renamed_stops_capture_until_the_setting_has_its_name(
    capture, setting, rename, table, column
):
    connector, catch_up, sql = capture
    sql("CREATE TABLE t (id int PRIMARY KEY, ssn text)", "INSERT INTO t VALUES (1, 'secret')")
    connector.settings[setting] = ".*[.]t.ssn"
    catch_up()
    sql(f"ALTER TABLE t RENAME {rename}")
    for _ in range(2):
        with pytest.raises(ConfigError, match=f"{table}.{column}, so its values would be published"):
            catch_up()
    connector.settings[setting] += f",.*[.]{table}.{column}"
    sql(f"INSERT INTO {table} VALUES (2, 'secret')")
    catch_up()
    assert {record.key["id"] for record in connector.records} == {1, 2}
    assert "secret" not in str([record.value for record in connector.records])


@pytest.mark.parametrize(
    ("migration", "columns", "key"), [("RENAME COLUMN b TO c", "a,b,c", {"a": 2, "c": 3}), ("DROP b", "id", {"id": 1})]
)
def test_a_chosen_key_that_loses_a_column_stops_capture(capture, migration, columns, key):
    connector, catch_up, sql = capture
    sql(*TABLES)
    connector.settings["message.key.columns"] = ".*[.]t:a,b"
    catch_up()
    sql(f"ALTER TABLE t {migration}")
    with pytest.raises(ConfigError, match=r"t\.b of message\.key\.columns"):
        catch_up()
    connector.settings["message.key.columns"] = f".*[.]t:{columns}"
    catch_up()
    assert connector.records[-1].key == key


def test_a_column_that_is_renamed_out_of_the_include_list_gets_a_warning(capture, caplog):
    connector, catch_up, sql = capture
    sql(*TABLES)
    connector.settings["column.include.list"] = ".*[.](id|a)"
    catch_up()
    sql("ALTER TABLE t RENAME COLUMN a TO c")
    catch_up()
    assert "t.a of column.include.list was renamed to c" in caplog.text


@pytest.mark.parametrize("capture", ["binlog_mariadb"], indirect=True)
def test_an_online_migration_publishes_no_hidden_column(capture):
    connector, catch_up, sql = capture
    sql(*TABLES)
    connector.settings["column.exclude.list"] = "shop.t.b"
    catch_up()
    sql("CREATE TABLE _new LIKE t", "INSERT INTO _new SELECT * FROM t", "RENAME TABLE t TO _old, _new TO t")
    with pytest.raises(ConfigError, match=r"copied to shop\._new\.b"):
        catch_up()
    connector.settings["table.exclude.list"] = "shop._.*"
    assert catch_up() == [("r", {"id": 1, "a": 2})]


def test_a_changed_mask_gets_a_warning_and_one_without_effect_stops_capture(capture, caplog):
    connector, catch_up, sql = capture
    sql("CREATE TABLE t (id int PRIMARY KEY, phone text)", "INSERT INTO t VALUES (1, '5')")
    catch_up()
    connector.settings["column.mask.with.3.chars"] = ".*[.]t.phone"
    catch_up()
    catch_up()
    assert caplog.text.count("have changed since its last run") == 1
    sql("ALTER TABLE t DROP phone", "ALTER TABLE t ADD phone int DEFAULT 5")
    with pytest.raises(ConfigError, match="masks apply only to text"):
        catch_up()


@pytest.mark.parametrize("capture", ["logical_server"], indirect=True)
def test_a_column_that_is_hidden_only_in_the_root_of_partitions_stops_capture(capture):
    connector, catch_up, sql = capture
    sql(f"{TABLES[0]} PARTITION BY RANGE (id)", "CREATE TABLE t_0 PARTITION OF t DEFAULT", TABLES[2])
    connector.settings["column.exclude.list"] = "public.t.b"
    with pytest.raises(ConfigError, match=r"such as public\.t_0\.b"):
        catch_up()
    assert summary(catch_up({"column.exclude.list": "public.t.*[.]b"})) == [("r", 1, 2)]


def test_a_hidden_column_that_a_swapped_table_has_under_another_name_stops_capture(capture):
    connector, catch_up, sql = capture
    sql(*TABLES, "ALTER TABLE u RENAME COLUMN b TO c")
    connector.settings |= {"column.exclude.list": ".*[.]t.b", "table.include.list": ".*[.]t"}
    catch_up()
    sql("DROP TABLE t", "ALTER TABLE u RENAME TO t")
    with pytest.raises(ConfigError, match="may have been renamed to c"):
        catch_up()
    assert len(connector.records) == 1


@pytest.mark.parametrize("capture", ["logical_server"], indirect=True)
def test_a_detached_partition_publishes_no_hidden_column_of_its_root(capture):
    _, catch_up, sql = capture
    sql(f"{TABLES[0]} PARTITION BY RANGE (id)", "CREATE TABLE t_0 PARTITION OF t DEFAULT", TABLES[2])
    catch_up({"column.exclude.list": "public.t.b", "publish.via.partition.root": "true"})
    sql("ALTER TABLE t DETACH PARTITION t_0")
    for _ in range(2):
        with pytest.raises(ConfigError, match=r"to public\.t_0\.b"):
            catch_up()
    assert ("r", 1, 2) in summary(catch_up({"column.exclude.list": "public.t.*[.]b"}))


def test_a_hidden_column_may_be_dropped_while_another_is_added(capture):
    connector, catch_up, sql = capture
    sql(*TABLES)
    connector.settings["column.exclude.list"] = ".*[.]t.b"
    catch_up()
    sql("ALTER TABLE t DROP b, ADD c int", "UPDATE t SET c = 5")
    catch_up()
    assert connector.records[-1].value["after"] == {"id": 1, "a": 2, "c": 5}


@pytest.mark.parametrize("change", ["SELECT 1", "INSERT INTO t VALUES (4, 5, 6)"])
def test_a_hidden_column_that_becomes_the_key_stops_capture(capture, change):
    connector, catch_up, sql = capture
    sql(*TABLES)
    connector.settings["column.exclude.list"] = ".*[.]t.b,.*[.]u.id"
    catch_up()
    old_key = "PRIMARY KEY" if isinstance(connector, MySqlCapture) else "CONSTRAINT t_pkey"
    sql("ALTER TABLE u ADD c int DEFAULT 7", f"ALTER TABLE t DROP {old_key}, ADD PRIMARY KEY (b)", change)
    for _ in range(2):
        with pytest.raises(ConfigError, match=r"t\.b has become a part of the key"):
            catch_up()
    connector.settings["message.key.columns"] = ".*[.]t:id"
    catch_up()
    assert {name for record in connector.records for name in record.key or ()} == {"id"}
