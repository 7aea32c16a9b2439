"""The columns of topics without a schema."""

from __future__ import annotations

import json
import math
import os
from decimal import Decimal

import duckdb
import msgspec
import pytest

from moldau import sql
from moldau.sql.documents.scalars import INTEGER_TEXT
from moldau.sql.documents.usage import FieldUsage
from moldau.sql.topics.log import TopicLog
from tests.support.scale import only_in_prove
from tests.support.stored_topics import Sent, amid
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.slow


def test_late_fields_and_wider_types_give_what_duckdb_reads_from_a_file(topics, database, tmp_path) -> None:
    values = amid(
        {"n": 1, "empty": None, "user": {"name": "a"}, "tags": []},
        {"n": 1.5, "empty": 7, "user": {"age": 3}, "tags": [{"k": True}, None], "traceId": "x"},
    )
    topic = topics.new(values)
    path = tmp_path / "values.json"
    path.write_text("\n".join(map(json.dumps, values)))
    metadata = "NULL _key, NULL _timestamp, NULL _partition, NULL _offset, NULL _headers"
    with duckdb.connect() as oracle:
        oracle.execute(f"CREATE TABLE {topic} AS SELECT *, {metadata} FROM '{path}'")
        for template in (
            "SELECT * EXCLUDE (_key, _timestamp, _partition, _offset, _headers) FROM {0}",
            "SELECT count(traceid), sum(empty) FROM {0}",
            "SELECT count(*) FROM {0} WHERE n > 1 AND n < 2",
            "SELECT count(*) FROM {0} WHERE n * 2 = 3",
            "SELECT count(*) FROM {0} WHERE n * 2 = 3 OR _offset < 0",
            "SELECT count(*) FROM range(1) ANTI JOIN {0} ON typeof(n) = 'DOUBLE'",
            "SELECT count(*) FROM {0} WHERE NOT EXISTS (FROM {0} WHERE n * 2 = 3)",
            "CREATE TABLE halves AS FROM {0} WHERE n * 2 = 3; SELECT n FROM halves",
            "INSERT INTO halves (n) SELECT n FROM {0} WHERE n * 2 = 3; SELECT n FROM halves",
            "PIVOT (SELECT n FROM {0} WHERE n * 2 = 3) ON n USING count(*)",
            "CREATE VIEW half AS FROM {0} WHERE n * 2 = 3; SELECT 1",
            "SELECT count(*) FROM half",
            "WITH {0} AS (FROM {0} WHERE n > 1) SELECT count(*) FROM {0}",
            "SELECT max(t.user.age), count(tags[1].k) FROM {0} t",
            "SELECT count(COLUMNS('^(n|trace.*)$')) FROM {0}",
            "SELECT (SELECT count(*) FROM {0} WHERE traceId = 'x') FROM (SELECT 'y' AS traceId)",
            "SELECT count(*) FROM {0} a JOIN {0} b USING (n)",
        ):
            text = template.format(topic)
            assert database.query(text).rows() == oracle.sql(text).fetchall(), template
    assert "traceId" in database.query(f"FROM {topic}").columns
    assert ("empty", "BIGINT") in [row[:2] for row in database.query(f"DESCRIBE {topic}").rows()]


@pytest.mark.parametrize(
    ("usual", "late", "expected"),
    [
        (1, 2**64 + 1, [Decimal(1), Decimal(2**64 + 1)]),
        (1, 10**40, ["1", str(10**40)]),
        (2**53 + 1, 0.5, [str(2**53 + 1), "0.5"]),
        (200, "timeout", ["200", "timeout"]),
        (1, True, ["1", "true"]),
        (1, math.inf, [1.0, math.inf]),
        ("a", {"b": 1}, ['"a"', '{"b":1}']),
        ({}, {"a": 1, "A": 2}, [{"a": None, "A_1": None}, {"a": 1, "A_1": 2}]),
        ("2026-01-01", "2026-02-30", None),
    ],
)
def test_values_of_different_types_are_all_kept(topics, database, usual, late, expected) -> None:
    topic = topics.new(amid({"v": usual}, {"v": late}))
    rows = database.query(f"SELECT v FROM {topic}").rows()
    assert [value for (value,) in rows[149:151]] == (expected or [usual, late])


def test_rounded_numbers_are_reported(topics, database) -> None:
    topic = topics.new([b'{"a": 0.10000000000000001, "b": 12345678901234567890.12}', {"a": 0.5, "b": 0.5}])
    (warning,) = database.query(f"FROM {topic}").warnings
    assert "b has more digits" in warning


def test_fields_that_sql_cannot_tell_apart_get_a_number(topics, database) -> None:
    topic = topics.new([Sent({"a": 1, "A": 2, "_key": 3, "": 4, 'x"{}': 5}, "k", headers={"h": b"\xff"})])
    text = f'SELECT a, A_1, _key_1, _1, "x""{{}}", _key, _headers.h FROM {topic}'
    assert database.query(text).rows() == [(1, 2, 3, 4, 5, "k", "\\xFF")]


def test_fields_beyond_the_limit_share_a_column(topics) -> None:
    topic = topics.new(amid({"a": 1}, {"b": 2}))
    limits = sql.Limits(columns_max=1)
    result = sql.query(f"SELECT max(_other->>'b') FROM {topic}", bootstrap_servers=topics.bootstrap, limits=limits)
    assert result.rows() == [("2",)]


def test_an_unreadable_record_is_counted_once(topics, database) -> None:
    bad = [b'{"n":', b"\xff", b"", b"[1]", b"\0\0\0\0\1x", b'{"n":"\\ud800"}', b'{"n":' * 5000]
    topic = topics.new(amid({"n": 1}, *bad, None, msgspec.msgpack.encode({"n": 0.5})))
    result = database.query(f"SELECT count(*), sum(a.n) FROM {topic} a JOIN {topic} b USING (_offset)")
    assert (result.rows(), result.unreadable) == ([(302, 300.5)], {topic: len(bad)})
    assert "offset 150" in result.warnings[0]
    assert database.query(f"SELECT _value FROM records('{topic}') WHERE _offset = 150").rows() == [('{"n":',)]


def test_values_that_are_no_objects_are_one_column(topics, database) -> None:
    lines = topics.new([b"one", b'"two"', b"1.50", b"null", b"x", b"y", {"n": 1}])
    numbers = topics.new([1, 2])
    rows = database.query(f"SELECT _value, n FROM {lines}").rows()
    assert rows == [*((text, None) for text in ("one", '"two"', "1.50", "null", "x", "y")), ('{"n": 1}', 1)]
    assert database.query(f"SELECT sum(_value) FROM {numbers}").rows() == [(3,)]
    assert database.query(f"SELECT count(*) FROM {topics.new()}").rows() == [(0,)]


@pytest.mark.parametrize(
    ("usual", "late", "condition", "count", "warning"),
    [
        (
            {"t": "2026-01-01T10:00:00Z"},
            {"t": "2026-01-01T13:00:00.123456789Z"},
            "t > '2026-01-01 12:00:00'",
            1,
            "micro",
        ),
        ({"t": "2026-01-01T10:00:00Z"}, {"t": "2026-01-02"}, "t >= '2026-01-02'", 1, "t is compared as text"),
        ({"cost": "9.50"}, {"cost": "100.00"}, "cost > '99'", 0, "cost is compared as text"),
        ({"cost": "9.50"}, {"cost": "100.00"}, "cost::DECIMAL > 99", 1, "[]"),
        ({"u": {"age": 9}}, {"u": []}, "u.age::INT > 9", 0, "u is JSON"),
        ({"h": {"A": 1}}, {"h": {"Host": 2, "a": 1}}, "h.host = 2 AND h.a IS NULL", 1, "in the column h.a_1"),
        ({"userId": 1}, {"userid": 2}, "userid = 2", 0, "in the column userid_1"),
    ],
)
def test_a_column_that_may_mislead_has_a_warning(topics, database, usual, late, condition, count, warning) -> None:
    for values in (amid(usual, late), [usual, late]):
        result = database.query(f"SELECT 1 FROM {topics.new(values)} WHERE {condition}")
        assert result.row_count == count
        assert warning in str(result.warnings)


def test_an_error_names_the_columns_without_values(topics, database) -> None:
    for values, advice in ([], "has no values yet"), ([{"n": None}], "n::DOUBLE"):
        with pytest.raises(sql.QueryError, match=advice):
            database.query(f"SELECT sum(n) FROM {topics.new(values)}")


def test_fields_that_only_resemble_an_envelope_are_kept(topics, database) -> None:
    topic = topics.new([Sent({"schema": {"type": "order"}, "payload": 1}, "a"), Sent({"op": "d", "source": {}}, "b")])
    assert database.query(f"SELECT payload, op FROM latest('{topic}')").rows() == [(1, None), (None, "d")]


def test_quoted_integers_warn_only_where_their_order_matters(topics, database) -> None:
    topic = topics.new([{"took": "95"}, {"took": "1200"}])
    assert "took is compared as text" in database.query(f"SELECT sum(took::INT), max(took) FROM {topic}").warnings[0]
    assert not database.query(f"SELECT max(took::BIGINT) AS took FROM {topic} WHERE took <> '95'").warnings


def test_errors_advise_on_epoch_numbers_and_dotted_names(topics, database) -> None:
    topic = topics.new([{"t": 1, "db.ms": 8}])
    for query, advice in (("WHERE t > now()", "to_timestamp"), ("SELECT db.ms", '"db.ms"')):
        with pytest.raises(sql.QueryError, match=advice):
            database.query(f"FROM {topic} {query}")


def test_user_is_a_field_and_never_the_user_of_duckdb(topics, database) -> None:
    topic = topics.new(amid({"n": 1}, {"user": "ann"}))
    assert database.query(f"SELECT user FROM {topic} WHERE user IS NOT NULL LIMIT 1").rows() == [("ann",)]
    with pytest.raises(sql.QueryError, match='column "current_user" was not found'):
        database.query(f"SELECT current_user FROM {topic}")


def test_a_late_field_does_not_repeat_what_copy_writes_to_a_pipe(topics, database) -> None:
    topic = topics.new(amid({"n": 1}, {"late": 1}))
    reading, writing = os.pipe()
    with open(reading) as pipe:
        with open(writing, "w"):
            database.query(f"COPY (SELECT COLUMNS('^[a-z]') FROM {topic}) TO '/dev/fd/{writing}' (FORMAT csv)")
        assert pipe.read().split() == ["n,late", *amid("1,", ",1")]


def test_invalid_unicode_and_writes_to_a_topic_are_named(topics, database) -> None:
    topic = topics.new([{"m": ""}, {"m": "cut \ud83d"}])
    assert "surrogate" in database.query(f"FROM {topic}").warnings[0]
    for statement in (f"DELETE FROM {topic}", f"INSERT INTO {topic}(m) VALUES ('')"):
        with pytest.raises(sql.QueryError, match="SQL cannot change"):
            database.query(statement)


def test_a_named_field_is_a_column_beyond_the_limit(topics) -> None:
    topic = topics.new([{"a": 1, "b": 2, "c": 3}])
    with sql.connect(topics.bootstrap, limits=sql.Limits(columns_max=1)) as database:
        assert database.query(f"SELECT c FROM {topic}").rows() == [(3,)]
        assert "a is a column" in database.query(f"SELECT _other->>'a' FROM {topic}").warnings[0]


def test_a_restart_neither_reads_a_pipe_nor_advances_a_sequence(topics, database, tmp_path) -> None:
    topic = topics.new(amid({"n": 1}, {"n": 0.5}))
    assert database.query(f"CREATE SEQUENCE s; SELECT max(nextval('s') * n) FROM {topic}").rows() == [(301,)]
    os.mkfifo(tmp_path / "ids")
    with pytest.raises(sql.QueryError, match="only once"):
        database.query(f"FROM {topic}, read_csv('{tmp_path}/ids', columns={{id: 'int'}}, auto_detect=false)")


def test_a_window_over_epoch_seconds_has_a_warning(topics, database) -> None:
    topic = topics.new([{"ts": 1_798_460_000}, {"ts": 1_798_460_600}])
    assert "to_timestamp(ts)" in database.query(f"FROM tumble({topic}, ts, INTERVAL 1 minute)").warnings[0]
    result = database.query(f"SELECT DISTINCT window_start FROM tumble({topic}, to_timestamp(ts), INTERVAL 1 minute)")
    assert (result.row_count, result.warnings) == (2, [])


def test_values_that_a_converter_has_moved_have_a_warning(topics, database) -> None:
    topic = topics.new([{"status": 200}, {"other_fields": {"status": "500"}}])
    assert "other_fields['status']" in database.query(f"SELECT max(status) FROM {topic}").warnings[0]


def test_misleading_uses_of_json_and_intervals_have_a_warning(topics, database) -> None:
    topic = topics.new([{"m": "a", "o": {"a": 1}, "took": "2 days"}, {"m": {}, "took": "10:00:00"}])
    for value, advice in (("m::TEXT", "->>'$'"), ("json_keys(o)", "records()"), ("max(took)", "INTERVAL")):
        assert advice in database.query(f"SELECT {value} FROM {topic}").warnings[0]
    assert not database.query(f"SELECT m->>'$', o.a, took::INTERVAL FROM {topic}").warnings


def test_a_rare_field_may_have_the_name_of_its_topic(topics, database) -> None:
    topics.new(amid({"n": 1}, {"n": 2, "alert": "x"}), name="alert")
    assert database.query("SELECT n FROM alert WHERE alert IS NOT NULL LIMIT 1").rows() == [(2,)]


@pytest.mark.essential
@pytest.mark.parametrize(
    ("query", "warns"),
    [
        ("SELECT max(t) FROM (SELECT took AS t FROM logs)", True),
        ("SELECT took t FROM logs ORDER BY t", True),
        ("SELECT t: took FROM logs WHERE t > '5'", True),
        ('WITH a AS (SELECT trim(took) AS "T 1" FROM logs), b AS (SELECT "T 1" u FROM a) SELECT min(u) FROM b', True),
        ("WITH a(t) AS (FROM logs) SELECT max(t) FROM a", True),
        ("SELECT max(t) FROM (SELECT took FROM logs) s(t)", True),
        ("SELECT max(t) FROM (SELECT * RENAME (took AS t) FROM logs)", True),
        ("SELECT max(t) FROM (SELECT n, t FROM old UNION ALL SELECT n, took FROM logs)", True),
        ("CREATE VIEW v AS SELECT took AS t FROM logs\nSELECT max(t) FROM v", True),
        ("SELECT (SELECT took FROM logs LIMIT 1) > '5'", True),
        ("FROM logs WHERE coalesce(took, '0') > '5'", True),
        ("FROM logs ORDER BY 1", True),
        ("FROM logs ORDER BY took", True),
        ("FROM logs WHERE took > '100'", True),
        ("SELECT max(t::INT) FROM (SELECT took AS t FROM logs)", False),
        ("SELECT max(t) FROM (SELECT CAST(took AS INT) AS t FROM logs)", False),
        ("SELECT took AS t, count(took) AS n FROM logs GROUP BY t HAVING count(took) > 1 ORDER BY n", False),
        ("SELECT (SELECT n FROM logs WHERE took LIKE '1%') > 5", False),
    ],
)
def test_the_warning_about_quoted_integers_follows_aliases(query: str, warns: bool) -> None:
    assert bool(list(FieldUsage(query).type_warnings("took", INTEGER_TEXT))) == warns


@pytest.mark.parametrize("numbers", [("1234567890123456789.01", "-0.01"), ("0.000000010",)])
def test_decimals_keep_their_digits(topics, database, numbers) -> None:
    topic = topics.new(Sent(f'{{"d":{number},"o":{{"l":[{number},null]}}}}'.encode(), number) for number in numbers)
    for table in (topic, f"latest('{topic}')"):
        result = database.query(f"SELECT sum(d), sum(o.l[1]) FROM {table}")
        assert (result.rows(), result.warnings) == ([(sum(map(Decimal, numbers)),) * 2], [])


@pytest.mark.parametrize(
    "numbers", [["1.0", "2.5"], ["1.0E-4"], amid("0.50", "0.125"), *only_in_prove(amid("0.50", "1e40"))]
)
def test_other_fractions_are_doubles(topics, database, numbers) -> None:
    topic = topics.new(f'{{"d":{number}}}'.encode() for number in numbers)
    result = database.query(f"SELECT d FROM {topic} ORDER BY _offset")
    assert (result.types, result.rows()) == (["DOUBLE"], [(float(number),) for number in numbers])


def test_the_revisions_in_a_compacted_topic_have_a_warning(topics, database, monkeypatch) -> None:
    make_topic(topics.bootstrap, "totals", 1, {"cleanup.policy": "compact"})
    topics.append("totals", records := [Sent({"n": 1}, "a"), Sent({"n": 2}, "a")])
    assert "latest('totals')" in database.query("SELECT count(*) FROM totals").warnings[0]
    for table in ("latest('totals')", "topic('totals')", topics.new(records)):
        assert not database.query(f"FROM {table}").warnings
    monkeypatch.setattr(TopicLog, "is_compacted", lambda _: None)
    assert "latest('totals')" in database.query("FROM totals").warnings[0]


@pytest.mark.parametrize(
    ("query", "warns"),
    [
        ("SELECT sum(abs(n) * coalesce(price, 0)) FROM {}", True),
        ("SELECT sum(paid) FROM (SELECT item.tax AS paid FROM {})", True),
        ("SELECT sum(price::DECIMAL(9, 2)), sum(CAST(item.tax AS DOUBLE)) FROM {}", False),
        ("SELECT sum(n), max(price) FROM {}", False),
    ],
)
def test_the_sum_of_an_inferred_double_has_a_warning(topics, database, query: str, warns: bool) -> None:
    topic = topics.new([{"n": 1, "Price": 1.25, "item": {"tax": 0.1}}])
    assert ("inexact DOUBLE" in str(database.query(query.format(topic)).warnings)) == warns
