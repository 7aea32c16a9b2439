"""Names, statements, results, limits and masks."""

from __future__ import annotations

import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pyarrow as pa
import pytest

from moldau import sql
from moldau.client.errors import Unreachable
from moldau.client.net.leader_cache import LeaderCache
from moldau.sql.tables import ScannedTable
from moldau.sql.topics.decoding import DecodedRecord
from tests.support.stored_topics import Sent, amid

pytestmark = pytest.mark.slow


def test_any_topic_can_be_named(topics, database) -> None:
    names = ["shop.public.orders", "web-logs.json", "Twin", "twin", "Mixed"]
    for name in names:
        topics.new([{"name": name}], name=name)
    tables = ['"shop.public.orders"', '"web-logs.json"', "topic('Twin')", "topic('twin')", "mixed"]
    result = database.query(" UNION ALL ".join(f"SELECT name FROM {table}" for table in tables))
    assert result.rows() == [(name,) for name in names]
    assert set(result.rows()) <= set(database.query("SHOW TABLES;").rows())
    for table, message in {
        "Twin, twin b": "differ only in case",
        "shop.public.orders": "double quotes",
        "web-logs.json": "double quotes",
        "Mixd": 'Did you mean "Mixed"',
        "latest('none')": "does not exist",
    }.items():
        with pytest.raises(sql.QueryError, match=message):
            database.query(f"FROM {table}")


def test_a_view_sees_new_records_and_fields(topics, database) -> None:
    topic = topics.new([{"n": 1}])
    assert not database.query(f"SELECT 'é;'; CREATE VIEW everything AS FROM {topic}").is_query
    topics.append(topic, [{"n": 0.5, "m": 2}])
    assert database.query("SELECT sum(n), sum(m) FROM everything").rows() == [(1.5, 2)]


def test_a_statement_that_starts_again_writes_once(topics, database, tmp_path) -> None:
    topic = topics.new(amid({"n": 1}, {"n": 0.5}))
    path = tmp_path / "n.parquet"
    database.query("CREATE TABLE kept AS SELECT 0::DOUBLE AS n")
    database.query(f"INSERT INTO kept SELECT n FROM {topic}; COPY {topic} TO '{path}'")
    assert database.query(f"SELECT sum(n), (SELECT sum(n) FROM kept) FROM '{path}'").rows() == [(300.5, 300.5)]


def test_a_result_has_several_forms(database) -> None:
    with database.query("SELECT sum($n) AS n, INTERVAL 1 DAY AS span", {"n": 2}) as result:
        assert result.rows() == result.to_polars().rows() == [(2, timedelta(1))]
        assert type(result.rows()[0][0]) is int
        assert result.to_pandas()["n"].tolist() == result.to_arrow()["n"].to_pylist() == [2]


def test_types_that_arrow_lacks_keep_their_values(database) -> None:
    text = f"SELECT ['101'::BIT] a, '10:00:00+02'::TIMETZ a, {2**128 - 1}::UHUGEINT, {2**127 - 1}::HUGEINT, NULL"
    assert database.query(text).rows() == [(["101"], "10:00:00+02", 2**128 - 1, 2**127 - 1, None)]


def test_a_scan_can_be_cancelled_and_its_errors_keep_their_class(database) -> None:
    rows = pa.table({"n": range(10_000)})

    def endless(scan):
        while True:
            database.cancel()
            yield rows

    def failing(scan):
        yield from [rows] * 300
        raise Unreachable("gone")

    database.add_table("endless", lambda run: ScannedTable(rows.schema, endless))
    database.add_table("failing", lambda run: ScannedTable(rows.schema, failing))
    with pytest.raises(sql.QueryCancelled):
        database.query("SELECT sum(n) FROM endless")
    with pytest.raises(sql.ClusterError) as raised:
        database.query("FROM failing")
    assert isinstance(raised.value.__cause__, Unreachable)


def test_a_locked_database_runs_only_limited_queries(topics, tmp_path) -> None:
    (path := tmp_path / "own.csv").write_text("a\n1\n")
    with sql.connect(topics.bootstrap, limits=sql.Limits(is_locked=True, rows_max=2)) as database:
        result = database.query("FROM range(1000000000000)")
        assert (result.row_count, result.is_truncated) == (2, True)
        assert database.query(f"PIVOT {topics.new([{'n': 1}])} ON n GROUP BY _offset").rows() == [(0, 1)]
        for text in (f"FROM '{path}'", "SET threads = 9", "SELECT 1; SELECT 2", "EXPLAIN ANALYZE CREATE SCHEMA s"):
            with pytest.raises(sql.QueryError):
                database.query(text)
    with pytest.raises(sql.QueryCancelled, match="time limit"):
        sql.query(
            "SELECT sum(hash(range)) FROM range(1000000000000)",
            bootstrap_servers=topics.bootstrap,
            limits=sql.Limits(timeout_s=0.01),
        )


def test_masks_apply_before_any_table_sees_a_record(topics, database) -> None:
    def mask(record: DecodedRecord) -> DecodedRecord:
        value = {**record.value, "card": "*"} if isinstance(record.value, dict) else "*"
        return DecodedRecord("*", value, [(name, b"*") for name, _ in record.headers])

    headers = {"moldau.texts": '{"card": ["text", "secret"]}'}
    topic = topics.new([Sent({"card": "secret"}, f"secret-{n}", headers=headers) for n in range(2)])
    with sql.Database(database.connection, masks=lambda _: mask) as masked:
        for function in ("topic", "latest", "records"):
            rows = masked.query(f"FROM {function}('{topic}')").rows()
            assert len(rows) == 2
            assert "secret" not in repr(rows)


def test_a_quick_start_imports_pandas_only_when_it_is_needed(topics) -> None:
    program = f"""
import sys
from moldau.sql.startup import import_quickly
import_quickly()
from moldau import sql
result = sql.query("SELECT n FROM {topics.new([{"n": 1}])}", bootstrap_servers="{topics.bootstrap}")
assert "pandas" not in sys.modules
assert "moldau.streams.app" not in sys.modules
assert result.to_arrow().to_pandas()["n"].tolist() == [1]
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_pandas_gets_exact_numbers(database) -> None:
    result = database.query(f"SELECT {2**64 + 1} a, sum({2**53 + 1}) b, 10.5::DECIMAL(38, 30) c")
    assert list(result.to_pandas().itertuples(index=False)) == result.rows()


def test_a_mask_reaches_into_an_envelope_and_its_use_has_a_warning(topics, database) -> None:
    def mask(record: DecodedRecord) -> DecodedRecord:
        return record._replace(value={"card": "*"}) if "card" in (record.value or ()) else record

    topic = topics.new([{"schema": None, "payload": {"card": "secret"}}])
    with sql.Database(database.connection, masks=lambda _: mask) as masked:
        assert "secret" not in repr(masked.query(f"FROM records('{topic}')").rows())
        assert "card is masked" in masked.query(f"SELECT count(DISTINCT card) FROM {topic}").warnings[0]
        with pytest.raises(sql.QueryError, match="card is masked"):
            masked.query(f"SELECT sum(card) FROM {topic}")


def test_several_threads_read_one_large_result(database) -> None:
    with database.query("FROM range(3_000_000)") as result, ThreadPoolExecutor(4) as threads:
        expected = result.to_arrow()
        assert all(threads.map(lambda _: result.to_arrow() == expected, range(4)))


def test_scans_skip_a_bootstrap_server_that_is_not_in_the_cluster(topics, monkeypatch) -> None:
    ports = set()
    create = LeaderCache.__init__

    def note_first_server(cache, connection) -> None:
        ports.add(int(connection.bootstrap.split(",")[0].rpartition(":")[2]))
        create(cache, connection)

    monkeypatch.setattr(LeaderCache, "__init__", note_first_server)
    with socket.socket() as dead:
        dead.bind(("127.0.0.1", 0))
        port = dead.getsockname()[1]
        assert sql.query(f"FROM {topics.new([{}])}", bootstrap_servers=f"127.0.0.1:{port},{topics.bootstrap}").row_count
    assert port not in ports


def test_a_repeated_query_opens_no_connection(topics, monkeypatch) -> None:
    text = f"FROM records('{topics.new([{}])}')"
    with sql.connect(topics.bootstrap) as database:
        database.query(text)
        monkeypatch.delattr(socket, "create_connection")
        assert database.query(text).row_count == 1


@pytest.mark.parametrize("call", ["events('a', 'b')", "program_table('a')", "program_table('a', 'b', 'c')"])
def test_a_table_function_rejects_a_wrong_number_of_arguments(database, call) -> None:
    with pytest.raises(sql.QueryError, match="does not support the supplied arguments"):
        database.query(f"FROM {call}")
