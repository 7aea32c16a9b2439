"""A script gives the same answer once over stored records as it does continuously."""

import json
import warnings

import pytest
from confluent_kafka import Producer

from moldau.client.config import Connection
from moldau.sql import Database, Limits, QueryError
from tests.streams.brokers import small_broker
from tests.support.scale import only_in_prove
from tests.support.sql_views import TABLES, assert_same_rows, changes, reference_connection, view_app, view_rows
from tests.support.wire.topic_admin import make_topics

pytestmark = pytest.mark.slow

EVENTS = list(changes(3, 120))
SESSIONS = "session(bids, placed, INTERVAL 12 SECONDS)"
AS_OF = "JOIN items i ON item = id AND placed >= i._timestamp"


def change(operation, position, **row):
    source = {"connector": "postgresql", "table": "t", "lsn": position, "ts_ms": position}
    return {"op": operation, "before": None, "after": row or None, "source": source, "ts_ms": position}


RECORDS = [
    *((table, key, row, int(now.timestamp() * 1000)) for table, key, row, now in EVENTS),
    *(("mixed", None, value, 1) for value in ({"N": 1}, {"n": 1.5}, None, "text", {"n": 3}, {})),
    *(
        ("nested", None, {"id": "a", "meta": {"ms": ms, "day": day}}, 1)
        for ms, day in ((9, "3"), (5, "x"), (None, "4"))
    ),
    ("prices", "a", {"since": 10, "cents": 1}, 500),
    ("prices", "a", {"since": 10, "cents": 2}, 501),
    ("prices", "a", None, 502),
    ("prices", "a", {"since": 30, "cents": 3}, 503),
    ("prices", "b", {"since": 10, "cents": 4}, 10),
    ("prices", "b", None, 25),
    *(("fees", str(number), {"fee": fee}, 1) for number, fee in enumerate([1.005, 0.125])),
    *(("captured_fees", f'{{"id":{n}}}', change("c", n, id=n, fee=fee), 1) for n, fee in enumerate([1.005, 0.125])),
    ("captured", '{"id":1}', change("c", 1, id=1, note="old"), 1),
    ("captured", None, change("t", 2), 2),
    ("captured", '{"id":2}', change("c", 3, id=2, note="long"), 3),
    ("captured", '{"id":2}', change("u", 4, id=2, note="__debezium_unavailable_value", n=7), 4),
    ("captured", '{"id":3}', change("c", 5, id=3), 5),
    ("captured", '{"id":3}', change("d", 6), 6),
]


@pytest.fixture(scope="module")
def connection(tmp_path_factory):
    with small_broker(tmp_path_factory.mktemp("broker")) as broker:
        address = f"127.0.0.1:{broker.port}"
        make_topics(address, sorted({record[0] for record in RECORDS}))
        producer = Producer({"bootstrap.servers": address})
        for topic, key, value, time in RECORDS:
            producer.produce(topic, None if value is None else json.dumps(value), key, timestamp=time)
        assert producer.flush(30) == 0
        del producer
        yield Connection.build(address, address, "", {})


@pytest.fixture(scope="module")
def database(connection):
    with Database(connection) as database:
        rows(database, TABLES)
        yield database


def rows(database, text):
    with database.query(text) as result:
        return result.rows()


def doubled(number: int) -> int:
    return 2 * number


@pytest.mark.parametrize(
    "query",
    [
        "SELECT *, b._timestamp AS time, i._key AS k FROM bids b LEFT JOIN items i ON item = id",
        "SELECT item, window_start, count(*) n FROM hop(bids, placed, '20 seconds', INTERVAL 50 SECONDS) GROUP BY ALL",
        "SELECT window_end, max(n) n FROM tumble((SELECT window_start, count(*) n FROM tumble(asks, placed, '10s') "
        "GROUP BY 1), window_start, '1 minute') GROUP BY 1",
        f"SELECT price > 2 AS big, window_start, window_end e, count(*) n FROM {SESSIONS} WHERE fee > 0 GROUP BY ALL",
        f"SELECT upper(item) AS item, seq % 2 odd, window_end FROM {SESSIONS} s GROUP BY item, odd, 3",
        "WITH i(k, s, t) AS (SELECT id, coalesce(x.stock, 0) + 1 AS s, _timestamp FROM items x WHERE id <> 'a') "
        "FROM bids ASOF LEFT JOIN i ON item = k AND placed >= t",
        "FROM bids ASOF JOIN (SELECT * EXCLUDE (stock), _timestamp t FROM items) ON item = id AND placed >= t",
        "SELECT window_end, first(placed) a, list(placed) b FROM tumble(bids, placed, '20 seconds') GROUP BY ALL",
        f"SELECT *, i._timestamp AS since FROM bids ASOF LEFT {AS_OF}",
        *only_in_prove(
            "SELECT bids.* FROM tumble(bids, _timestamp, INTERVAL '7 seconds')",
            f"SELECT seq, i.*, i._timestamp AS since FROM bids ASOF LEFT {AS_OF}",
        ),
    ],
)
def test_a_view_has_the_rows_of_its_continuous_query(database, query):
    with warnings.catch_warnings(action="ignore"):
        app = view_app(query)
    with database.query(f"CREATE MATERIALIZED VIEW v AS {query}; FROM v") as result, reference_connection() as engine:
        engine.register("stored_rows", result.to_arrow())
        continuous = view_rows(app, EVENTS, partitions=1, commit_every=len(EVENTS))
        assert assert_same_rows(engine, "FROM stored_rows", continuous) > 3


@pytest.mark.parametrize("condition", ["USING (id, since)", "ON o.id = p.id AND p.since <= o.since"])
def test_versions_follow_the_log_where_a_deletion_has_another_clock(database, condition):
    rows(database, "CREATE TABLE prices (id TEXT PRIMARY KEY, since BIGINT, cents INT) WITH (timestamp = 'since')")
    orders = "(VALUES ('a', 5), ('a', 20), ('a', 900), ('b', 24), ('b', 25)) o(id, since)"
    query = f"SELECT list(cents ORDER BY o.id, o.since) FROM {orders} ASOF LEFT JOIN prices p {condition}"
    assert rows(database, query) == [([None, 2, 3, 4, None],)]


def test_a_captured_table_follows_truncates_and_unchanged_values(database):
    script = "CREATE TABLE captured (id INT PRIMARY KEY, note TEXT, n INT) WITH (changes = 'debezium'); FROM captured"
    assert rows(database, script) == [(2, "long", 7)]
    query = "SELECT t FROM range(8) r(t) ASOF JOIN captured c ON id = 3 AND to_timestamp(t / 1000) >= c._timestamp"
    assert rows(database, query) == [(5,)]


def test_a_record_that_does_not_fit_fails_or_is_counted(database):
    with pytest.raises(QueryError, match=r"mixed: at offset 1 of partition 0, .*errors = 'skip'"):
        rows(database, "CREATE TABLE mixed (n BIGINT); SELECT count(*) FROM mixed")
    rows(database, "CREATE TABLE mixed (n BIGINT) WITH (errors = 'skip', timestamp = 'n')")
    with database.query("SELECT *, a._offset FROM mixed a JOIN mixed b USING (n) ORDER BY n") as result:
        assert (result.rows(), result.unreadable) == ([(1, 0), (3, 4)], {"mixed": 3})


def test_hidden_columns_are_not_in_a_star_and_limit_the_read(database):
    with database.query("FROM asks WHERE _offset = 2") as result:
        assert (result.columns, result.row_count, result.records_read) == (["seq", "item", "amount", "placed"], 1, 1)
    assert rows(database, "WITH asks AS (SELECT 1 AS _key) FROM asks WHERE _key = 1") == [(1,)]


def test_functions_macros_and_local_tables(database):
    script = f"""
        CREATE FUNCTION doubled AS '{__name__}:doubled'; CREATE FUNCTION plus(a) AS a + 1;
        CREATE TABLE own AS FROM tumble((SELECT -1 AS t), t, '1s');
        SELECT plus(doubled(window_start)), 'session(' FROM own"""
    assert rows(database, script) == [(-1999, "session(")]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("SELECT 1;\n FROM tumble(bids, placed, INTERVAL 1 MONTH)", "line 2, column 28: months differ"),
        ("SELECT COLUMNS('e') FROM bids WHERE _key IS NULL", "would include hidden columns"),
        ("SELECT to_json(b), _key FROM bids b", "would include hidden columns"),
        ("FROM hop(bids, placed, '2s', '1s')", "the slide is longer"),
        ("CREATE TABLE t (a INT) WITH (topik = 'x')", "did you mean topic"),
        ("FROM bids ASOF JOIN items ON item = id AND price >= stock", "an inequality for _timestamp"),
        (
            "WITH i AS (SELECT id, _timestamp t FROM items WHERE stock > 0) "
            "FROM bids ASOF JOIN i ON item = id AND placed >= t",
            "move other conditions to WHERE",
        ),
    ],
)
def test_errors_name_the_cause(database, text, reason):
    with pytest.raises(QueryError, match=reason):
        rows(database, text)


def test_a_locked_database_has_windows_over_topics_but_no_declarations(connection):
    with Database(connection, limits=Limits(is_locked=True)) as locked:
        for text in "CREATE TABLE t (item TEXT) WITH (topic = 'bids')", f"CREATE FUNCTION f AS '{__name__}:doubled'":
            with pytest.raises(QueryError, match="only a single query"):
                rows(locked, text)
        for time in "placed", "_timestamp":
            query = f"SELECT DISTINCT window_start::TEXT FROM tumble(bids, {time}, INTERVAL 1 DAY)"
            assert rows(locked, query) == [("2024-03-31 00:00:00+00",)]


@pytest.mark.parametrize("kind", ["MATERIALIZED VIEW", *only_in_prove("VIEW")])
def test_asof_sees_versions_through_a_view(database, kind):
    rows(database, f"CREATE {kind} stocks (id, stock, _timestamp) AS SELECT id, stock, _timestamp FROM items")
    query = f"SELECT seq, stock FROM bids ASOF {AS_OF} ORDER BY seq"
    assert rows(database, query.replace("items", "stocks")) == rows(database, query)


def test_first_follows_the_event_time_and_a_dropped_table_is_a_topic_again(database):
    rows(database, "CREATE TABLE prices (since BIGINT, cents INT) WITH (timestamp = 'since')")
    assert rows(database, "SELECT first(cents), last(cents) FROM prices") == [(1, 3)]
    assert rows(database, 'DROP TABLE "Prices"; SELECT count(*) FROM prices') == [(6,)]
    with pytest.raises(QueryError, match="SQL cannot change"):
        rows(database, "DROP TABLE prices")


@pytest.mark.parametrize("key", ["", "PRIMARY KEY"])
@pytest.mark.parametrize("options", ["topic = 'fees'", "topic = 'captured_fees', changes = 'debezium'"])
def test_a_number_is_rounded_to_its_decimal_column(connection, key, options):
    with Database(connection) as database:
        table = f"CREATE TABLE t (id INT {key}, fee DECIMAL(4, 2)) WITH ({options})"
        assert rows(database, f"{table}; SELECT sum(fee)::TEXT FROM t") == [("1.14",)]


def test_a_query_reads_computed_columns_and_looks_up_current_rows(database):
    script = """
        CREATE TABLE nested (day INT AS meta.day, id TEXT, meta STRUCT(ms BIGINT, day TEXT), seen AS proctime())
        WITH (timestamp = 'meta.ms', errors = 'skip');
        CREATE TABLE rates (id TEXT PRIMARY KEY, cents INT, since BIGINT, valid AS since - 3)
        WITH (topic = 'prices', timestamp = 'valid');
        SELECT day, cents FROM nested n JOIN rates FOR SYSTEM_TIME AS OF n.seen AS r USING (id)"""
    assert rows(database, script) == [(3, 3)]
    recent = "SELECT DISTINCT window_end > now() FROM tumble({}, seen, INTERVAL 1 HOUR)"
    sources = "nested", "(FROM nested)", "(SELECT to_timestamp(0) AS seen FROM nested)"
    assert [rows(database, recent.format(source)) for source in sources] == [[(True,)], [(True,)], [(False,)]]
    assert rows(database, "SELECT list(meta.day) FROM nested") == [(["x", "3"],)]
    assert rows(database, "SELECT cents FROM nested n ASOF JOIN rates r ON n.id = r.id AND meta.ms >= valid") == [(2,)]
