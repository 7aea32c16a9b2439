"""What cannot run is rejected before the start, at the place that `¦` marks."""

import pytest

from moldau.streams import App, SqlError, UnboundedStateWarning

TABLE = "CREATE TABLE t (a BIGINT, b TEXT, items BIGINT[]);\r\n"
VIEW = "CREATE MATERIALIZED VIEW v AS\n  "

QUERIES = {
    "SELECT ¦itmes FROM t": "did you mean items",
    "SELECT a FROM ¦orders": "declare it with CREATE TABLE",
    "SELECT ¦a FROM t JOIN t u USING (b)": "ambiguous: write t.a or u.a",
    "SELECT ¦a, count(*) FROM t GROUP BY b": "must be in GROUP BY",
    "SELECT a FROM t WHERE ¦count(*) > 1": "use HAVING",
    "FROM (SELECT a FROM t ORDER BY ¦a)": "without LIMIT",
    "SELECT a FROM t ORDER BY ¦c": "no column c",
    "FROM t WHERE a > ¦mz_now()": "use now",
    "SELECT count(*) FILTER (_timestamp > ¦now()) FROM t": "a subquery with its own WHERE",
    "SELECT a FROM t LIMIT ¦3": "without ORDER BY",
    "SELECT grouping(¦b) FROM t GROUP BY ROLLUP (a)": "a key of GROUP BY",
    "SELECT a FROM t GROUP BY CUBE (¦a, a, a, a, a, a, a)": "more than 64 groupings",
    "FROM t, (VALUES (¦a))": "only constants",
    "¦VALUES (1), (1, 2)": "same length",
    "FROM t, (SELECT ¦list(col0) FROM (VALUES (2), (1)))": "the order of VALUES",
    "¦VALUES (1)": "without MATERIALIZED",
    "SELECT a FROM t USING SAMPLE ¦5": "SAMPLE is not supported",
    "SELECT t.a FROM t ¦POSITIONAL JOIN t u": "kind of join",
    "SELECT t.a FROM t ¦JOIN t u": "needs ON or USING",
    "SELECT ¦(SELECT a FROM t) FROM t": "more than one row",
    "SELECT (SELECT max(a) FROM t u WHERE ¦u.a < t.a) FROM t": "only with =",
    "SELECT ¦~a + 1 FROM t": "order of these operators",
    "SELECT ¦b COLLATE nocase FROM t": "COLLATE",
    "SELECT list_filter(items, lambda ¦a: a > t.a) FROM t": "rename the parameter",
    "SELECT a FROM ¦tumble(t, a)": "wrong number of arguments",
    "SELECT a FROM t EXCEPT ALL ¦SELECT a FROM t": "EXCEPT ALL",
    "SELECT a FROM t WHERE b = ¦'x": "not closed",
    "SELECT ¦latest_by_offset(a) FROM t GROUP BY b": "no function latest_by_offset",
    "SELECT lag(a) OVER (ORDER BY ¦proctime()) FROM t": "_offset",
    "SELECT ¦tumble(INTERVAL 1 MINUTE) FROM t": "belongs in FROM",
    "SELECT b FROM t GROUP BY b ¦EMIT ON WINDOW CLOSE": "remove EMIT",
    "SELECT b FROM t GROUP BY b ¦EMIT CHANGES": "writes its changes to its topic",
    "SELECT b FROM t ¦MATCH_RECOGNIZE (PARTITION BY b ORDER BY a PATTERN (x y) DEFINE y AS a > 1)": "use lag",
    "SELECT b FROM t ¦WINDOW TUMBLING (SIZE 1 MINUTE) GROUP BY b": "window in FROM",
    "SELECT a FROM t FOR SYSTEM_TIME AS OF ¦a": "ASOF JOIN",
    "SELECT a FROM t FOR SYSTEM_TIME AS OF ¦proctime()": "after the right table",
    "SELECT t.a FROM t ¦JOIN t FOR SYSTEM_TIME AS OF proctime() u USING (a)": "needs a table with a PRIMARY KEY",
    "SELECT ¦now() FROM t": "only in WHERE",
    "SELECT a FROM t WHERE ¦now() - _timestamp < INTERVAL 1 DAY": "columns on the other side",
    "SELECT a FROM t WHERE ¦a > hour(now())": "this condition on the clock",
    "SELECT a FROM t WHERE ¦a > 5 - epoch(now())": "this condition on the clock",
    "SELECT a FROM t WHERE ¦_timestamp <> now()": "this condition on the clock",
    "SELECT t.a FROM t FULL JOIN t u ON t._timestamp > ¦now()": "inner join's ON",
    "SELECT ¦list(b) FROM (FROM t ORDER BY b DESC LIMIT 4)": "repeat that ORDER BY",
    "SELECT ¦row_number() OVER () FROM (FROM t ORDER BY b DESC LIMIT 4)": "repeat that ORDER BY",
    "SELECT ¦string_agg(x) FROM t, unnest([b, b]) AS x": "the order of unnest",
    "SELECT ¦quantile_disc(b, 0.2 ORDER BY b DESC) FROM t": "a negative fraction",
    "SELECT count(*) FROM ¦session(t, _timestamp, '1s') GROUP BY b": "GROUP BY window_start",
    "SELECT (a ¦FROM t": "syntax error at 'FROM'",
}
STATEMENTS = {
    "¦INSERT INTO u SELECT * FROM t": "CREATE MATERIALIZED VIEW",
    "¦SELECT * FROM t": "CREATE MATERIALIZED VIEW",
    "¦CREATE TABLE T (a INT)": "already a table",
    "CREATE TABLE u (¦a NUMBR)": "NUMBR",
    "CREATE TABLE u (a INT ¦DEFAULT 1)": "expected NOT NULL",
    "CREATE TABLE u (a TIMESTAMP, ¦WATERMARK FOR a AS a)": "grace",
    "CREATE TABLE u (a INT)\n¦CREATE TABLE w (a INT)": "expected ';'",
    "CREATE TABLE u (a JSON) WITH (¦timestamp = 'a + 1')": "For a computed time",
    "CREATE TABLE u (a INT, b AS ¦c + 1)": "no declared column c",
    "CREATE TABLE u (a TIMESTAMPTZ, b AS coalesce(a, ¦_timestamp))": "move the expression to a view",
    "CREATE TABLE u (a INT, b AS proctime(), c AS ¦b)": "allowed only in tumble",
    "CREATE TABLE u (a INT, b AS proctime()) WITH (¦timestamp = 'b')": "allowed only in tumble",
    "CREATE TABLE u (a INT, b AS proctime()); CREATE MATERIALIZED VIEW v AS SELECT ¦b FROM u": "allowed only in tumble",
    "CREATE TABLE u (a INT, b AS ¦now())": "from other columns",
    "¦SET TimeZone = 'Europe/Prague'": "before the first table",
    "¦CREATE FUNCTION f AS 'math:missing'": "cannot import",
}


@pytest.mark.essential
@pytest.mark.parametrize(("marked", "reason"), [*((VIEW + q, r) for q, r in QUERIES.items()), *STATEMENTS.items()])
def test_an_error_has_its_line_and_column(marked, reason):
    lines = (TABLE + marked).partition("¦")[0].split("\n")
    with pytest.raises(SqlError, match=reason) as raised:
        App("shop").sql(TABLE + marked.replace("¦", ""), file="shop.sql")
    assert str(raised.value).startswith(f"shop.sql, line {len(lines)}, column {len(lines[-1]) + 1}: ")


def test_growing_state_gives_one_warning():
    with pytest.warns(UnboundedStateWarning, match="line 3, column 26: the state of v grows") as given:
        App("shop").sql(f"{TABLE}{VIEW}SELECT count(*) FROM t JOIN t u USING (a) GROUP BY t.b")
    assert len(given) == 1


def test_python_cannot_write_to_the_topic_of_a_view():
    app = App("shop")
    app.sql("CREATE TABLE t (n INT); CREATE MATERIALIZED VIEW v AS FROM t")
    app.stream("other").to("v")
    with pytest.raises(SqlError, match="both the view v"):
        app.plan()


@pytest.mark.slow
def test_the_topic_of_a_view_gives_no_event_time():
    with pytest.raises(SqlError, match="select from parsed itself"):
        App("shop").sql("""CREATE TABLE raw (s BIGINT);
            CREATE MATERIALIZED VIEW parsed AS SELECT s * 1000 AS t FROM raw;
            CREATE TABLE timed (t BIGINT) WITH (topic = 'parsed', timestamp = 't')""")
