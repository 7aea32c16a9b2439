"""The 22 queries of TPC-H run in one file with default settings, and equal DuckDB through inserts and deletes."""

import json
import subprocess
import sys
from pathlib import Path

import duckdb
import pytest

from bench import views
from moldau.client.config import Connection
from tests.support.apps.connect_cluster import committed_records
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.process import clean_environment
from tests.support.sql_views import assert_same_rows
from tests.support.wire.topic_admin import make_topics

PROGRAM = Path(__file__).with_name("tpch.sql")
# The number of rows of each table, and their query. All trade is between four nations, so that few rows are enough.
TABLES = {
    "region": (5, "FROM tpch_region(numbers)"),
    "nation": (25, "FROM tpch_nation(numbers)"),
    "supplier": (20, "SELECT * REPLACE (s_suppkey % 4 AS s_nationkey) FROM tpch_supplier(numbers)"),
    "customer": (150, "SELECT * REPLACE (c_custkey % 4 AS c_nationkey) FROM tpch_customer(numbers)"),
    "orders": (1000, "FROM tpch_orders(numbers)"),
    "lineitem": (
        4000,
        """SELECT * REPLACE (l_partkey % 100 AS l_partkey, (l_partkey + l_suppkey % 4 * 5) % 20 AS l_suppkey)
        FROM tpch_lineitem(numbers)""",
    ),
    "part": (
        100,
        """SELECT n AS p_partkey, one_of(n, 'name', 'blue cap,dark blue cap,red cap') AS p_name, remark(n) AS p_mfgr,
            'Brand#' || n % 3 AS p_brand, one_of(n, 'type', 'SMALL TIN,PROMO TIN,LARGE STEEL') AS p_type,
            1 + pick(n, 'size', 4) AS p_size, one_of(n, 'container', 'BAG,BOX,JAR') AS p_container FROM numbers""",
    ),
    "partsupp": (
        400,
        """SELECT n // 4 AS ps_partkey, (n // 4 + n % 4 * 5) % 20 AS ps_suppkey, pick(n, 'stock', 40) AS ps_availqty,
            money(pick(n, 'cost', 99999)) AS ps_supplycost FROM numbers""",
    ),
}


def change_tables(db, producer, missing):
    """Give DuckDB and the topics all rows, except those whose number ends with the digit `missing`."""
    for table, (count, query) in TABLES.items():
        columns = db.table(table).columns
        before = records_of(db, table)
        db.execute(f"CREATE OR REPLACE TABLE numbers AS FROM range({count}) t(n) WHERE n % 10 <> {missing}")
        db.execute(f"TRUNCATE {table}; INSERT INTO {table} SELECT {', '.join(columns)} FROM ({query})")
        after = records_of(db, table)
        for key in sorted(before.keys() ^ after.keys()):
            producer.produce(table, after.get(key), key)
    assert producer.flush(60) == 0


def records_of(db, table):
    key = db.table(table).columns[: 2 if table in ("lineitem", "partsupp") else 1]
    rows = db.table(table).to_arrow_table().to_pylist()
    return {json.dumps({name: row[name] for name in key}): json.dumps(row, default=str) for row in rows}


@pytest.mark.prove
@pytest.mark.timeout(900)
def test_all_views_equal_duckdb(tmp_path):
    with InProcessBroker(tmp_path / "data", {}) as broker, duckdb.connect() as db:
        db.execute(f"SET VARIABLE ends = [1000]; {Path(views.__file__).with_name('tables.sql').read_text()}")
        db.execute(PROGRAM.read_text().replace("MATERIALIZED ", ""))
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        make_topics(connection.bootstrap, list(TABLES))
        command = [sys.executable, "-m", "moldau", "streams", "run", PROGRAM, "--once", "-b", connection.bootstrap]
        command += ["-X", f"state.dir={tmp_path / 'state'}"]
        for missing in 3, 6:
            change_tables(db, connection.producer({}), missing)
            result = subprocess.run(command, env=clean_environment(), capture_output=True, text=True)
            assert result.returncode == 0, result.stderr
            assert "cross product" not in result.stderr
            for view in (f"q{number}" for number in range(1, 23)):
                rows = [value.decode() for value in dict(committed_records(connection, view)).values() if value]
                assert assert_same_rows(db, f"FROM {view}", rows), view
                assert None not in json.loads(rows[0]).values(), view
