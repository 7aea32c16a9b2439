"""Queries over the topics of materialized views."""

from __future__ import annotations

import json
from contextlib import closing
from datetime import timedelta
from decimal import Decimal

import pytest

from moldau import sql
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import TOPIC_RESOURCE, alter_configs
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.serialization.masks.rules import HIDDEN, FieldMask, TopicMask
from moldau.sql.postgres.catalog.queries import PostgresQueries
from moldau.sql.postgres.types import postgres_type
from moldau.sql.postgres.values.parameters import parameter_value
from moldau.sql.service.record_masks import record_mask
from moldau.streams import App, TestDriver
from moldau.streams.runtime.view_declarations import publish_views
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.support.cli.commands import Commands
from tests.support.registry.memory_registry import MemoryTopic
from tests.support.registry.registry_api import Api
from tests.support.stored_topics import Sent
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*grows without bound")]

FORMATS = ["json", "msgpack", "avro", "protobuf", "json-schema"]
TYPES = """n, '2026-03-01' AS text, NULL::INT AS nothing, 1.50::DECIMAL(10, 2) AS price, DATE '2026-03-01' AS day,
    TIMESTAMP '2026-03-01 10:00:00.5' AS local, to_timestamp(n) AS instant, TIME '10:00' AS clock, 0.1::FLOAT AS ratio,
    INTERVAL '1 day' AS span, 'b'::ENUM('b', 'a') AS label, '\\xFF'::BLOB AS data, '{"a":1}'::JSON AS doc, [n] AS items,
    {'pin': n, 'bank': 'x'} AS card, MAP {'pin': 'y'} AS notes, '00000000-0000-0000-0000-000000000001'::UUID AS id"""
EXPECTED = f"SELECT {TYPES} FROM (SELECT 7 AS n)"
RETRACTION = {"moldau.retraction": "true"}


@pytest.fixture(scope="module")
def database(topics, tmp_path_factory):
    """A database on a cluster where the program `shop` has run."""
    topics.new([{"n": 7}], name="sales")
    app = App("shop")
    app.sql("""CREATE TABLE sales (n INT);
        CREATE MATERIALIZED VIEW alarms AS SELECT n, count(*) AS "{}" FROM sales WHERE n > 9 GROUP BY n;
        CREATE MATERIALIZED VIEW total AS SELECT sum(n) AS total FROM sales""")
    for form in FORMATS:
        app.sql(f"""CREATE MATERIALIZED VIEW "{form}" WITH (format = '{form}') AS SELECT {TYPES} FROM sales""")
    with closing(Api(MemoryTopic())) as registry:
        settings = {"schema.registry.url": f"http://{registry.listener.address}"}
        state = {"state.dir": str(tmp_path_factory.mktemp("state"))}
        StreamWorker(
            app.plan(), Connection.build(topics.bootstrap, "", "", settings | state), ShutdownFlag(), once=True
        ).run()
        with sql.connect(topics.bootstrap, settings=settings) as database:
            yield database


@pytest.fixture(scope="module")
def dashboard(database):
    with sql.Database(database.connection, database.registry, views_as_tables=True) as dashboard:
        yield dashboard


def configure(topics, topic, configs):
    with BrokerPool(Connection.build(topics.bootstrap, "", "", {})) as brokers:
        alter_configs(brokers.any, TOPIC_RESOURCE, topic, configs, ())


def view_of(topics, records, **fields):
    """Create a topic with these records, and declare it in the stored format."""
    topic = topics.new(records, 2)
    view = {
        "program": "p",
        "name": "v",
        "topic": "v",
        "topic_id": "",
        "kind": "append-only",
        "columns": {"n": "INTEGER"},
    }
    configure(topics, topic, {"moldau.view": json.dumps(view | fields)})
    return topic


@pytest.mark.parametrize("form", FORMATS)
def test_a_view_has_the_types_and_values_of_its_query(dashboard, form):
    actual = dashboard.query(f'FROM "{form}"')
    expected = dashboard.query(EXPECTED)
    assert (actual.columns, actual.types, actual.rows()) == (expected.columns, expected.types, expected.rows())
    assert "is NULL" not in str(actual.warnings)


@pytest.mark.parametrize("form", FORMATS)
def test_only_masked_columns_become_text(database, form):
    mask = record_mask(TopicMask(value=[FieldMask(fields=(("price",), ("**", "pin")))]))
    with sql.Database(database.connection, database.registry, masks=lambda _: mask, views_as_tables=True) as masked:
        query = f"""SELECT price, card->>'pin', card->>'bank', notes['pin'] FROM "{form}" """
        assert masked.query(query).rows() == [(HIDDEN, HIDDEN, "x", HIDDEN)]
        others = "SELECT * EXCLUDE (price, card, notes) FROM "
        assert masked.query(f'{others} "{form}"').rows() == masked.query(f"{others} ({EXPECTED})").rows()
        assert masked.views()[form].columns["price"] == "VARCHAR"


@pytest.mark.parametrize("table", ["alarms", "topic('alarms')", "latest('alarms')"])
def test_an_empty_view_has_its_columns(database, table):
    columns = [row[:2] for row in database.query(f"DESCRIBE FROM {table}").rows()]
    assert columns[:3] == [("n", "INTEGER"), ("{}", "BIGINT"), ("_key", "VARCHAR")]
    assert database.query(f"SELECT sum(n) FROM {table}").rows() == [(None,)]


def test_a_query_warns_of_a_stopped_program(dashboard):
    result = dashboard.query("FROM total")
    assert result.rows() == [(7,)]
    assert result.warnings == [
        "total may be out of date, because its program 'shop' is not running; see `moldau status`"
    ]


def test_internal_topics_are_hidden_but_can_be_queried(database, topics):
    own = topics.new(name="product-changelog")
    assert own in database.table_names()
    assert not [name for name in database.table_names() if name.startswith("shop-")]
    assert database.query("FROM records('shop-program-manifest')").rows()


def test_a_declaration_is_not_among_the_configs_that_tools_copy(database):
    assert database.views()["alarms"].key == ("n",)
    assert "moldau.view" not in [config.name for config in Admin(database.connection).topic_configs("alarms")]


@pytest.mark.parametrize("key", [None, "a"])
def test_a_retraction_removes_one_of_the_rows_that_share_a_key(database, topics, key):
    records = [Sent({"n": n}, key, 1) for n in (1, 1, 2, 2, 3)]
    view = view_of(topics, records + [Sent({"n": n}, key, 0, headers=RETRACTION) for n in (2, 3)])
    assert database.query(f"SELECT n FROM latest('{view}') ORDER BY n").rows() == [(1,), (1,), (2,)]


def test_the_bare_name_means_current_rows_only_for_dashboards(database, dashboard, topics):
    records = [Sent({"n": 1}, "a"), Sent({"n": 2}, "a"), Sent({"n": 3}, "b"), Sent(None, "b")]
    view = view_of(topics, records, kind="updating", has_row_keys=True)
    assert dashboard.query(f"FROM {view}").rows() == [(2,)]
    assert database.query(f"SELECT n FROM {view}").rows() == [(1,), (2,), (3,), (None,)]


def test_a_compacted_topic_is_a_table_of_its_records_for_a_dashboard_too(dashboard, topics):
    topic = topics.new([Sent({"n": 1}, "a"), Sent({"n": 2}, "a")])
    assert dashboard.query(f"SELECT count(*) FROM {topic}").rows() == [(2,)]
    configure(topics, topic, {"cleanup.policy": "compact"})
    result = dashboard.query(f"SELECT count(*) FROM {topic}")
    assert result.rows() == [(2,)]
    assert "write latest" in result.warnings[0]


def test_a_dashboard_never_counts_the_corrections_of_an_undeclared_view(dashboard, topics):
    topic = topics.new([Sent({"n": 1}, "a"), Sent({"n": 2}, "a", headers=[("moldau.revision", b"1")])])
    with pytest.raises(sql.QueryError, match="write latest"):
        dashboard.query(f"SELECT count(*) FROM {topic}")


def test_a_record_that_does_not_fit_is_reported(database, dashboard, topics):
    view = view_of(topics, [{"n": "old"}, {"n": 1}])
    result = database.query(f"SELECT n FROM {view}")
    assert (result.rows(), result.unreadable) == ([(1,)], {view: 1})
    with pytest.raises(sql.QueryError, match="offset 0 of partition 0, it does not fit"):
        dashboard.query(f"SELECT count(*) FROM {view}")


@pytest.mark.parametrize("columns", [{}, {"": "INT"}, {"n": "INT) AS n, (42"}, {"n": "BIT"}])
def test_an_invalid_declaration_is_rejected(database, topics, columns):
    view = view_of(topics, [], columns=columns)
    with pytest.raises(sql.QueryError, match="declaration of the view"):
        database.query(f"FROM {view}")
    assert view not in database.views()


def test_a_long_scan_gives_the_same_values(dashboard, topics):
    view = view_of(topics, [b'{"n":0.10}'] * 50_000, columns={"n": "DECIMAL(4,2)"})
    assert dashboard.query(f"SELECT sum(n) FROM {view}").rows() == [(Decimal(5000),)]


@pytest.mark.parametrize(
    "query",
    [
        "SELECT k, count(*) AS n FROM session(e, t, INTERVAL '10 seconds') GROUP BY k, window_start, window_end",
        "SELECT count(*) AS n FROM tumble(e, t, INTERVAL '1 minute') GROUP BY k, window_start",
        "SELECT count(*) AS n FROM tumble(e, t, INTERVAL '1 minute') GROUP BY window_start UNION ALL SELECT 0 FROM e",
        "SELECT t, lag(t) OVER (PARTITION BY k ORDER BY t) AS before FROM e",
    ],
)
def test_corrections_apply_even_in_another_partition(dashboard, topics, query):
    app = App("late")
    app.sql(f"""CREATE TABLE e (k TEXT, t BIGINT) WITH (timestamp = 't', grace = '20 seconds');
        CREATE MATERIALIZED VIEW v AS {query}; CREATE MATERIALIZED VIEW kept WITH (updating = true) AS {query}""")
    driver = TestDriver(app)
    for second in (5, 2, 7):
        driver.send("e", {"k": "a", "t": 1_700_000_040_000 + second * 1000})
        driver.advance(timedelta(minutes=5))
    written = {view.topic: driver.read(view.topic) for view in app.plan().views}
    assert any(record.headers for record in written["v"])
    results = []
    for view in app.plan().views:
        records = [Sent(row.value, row.key, 0, row.timestamp, dict(row.headers or ())) for row in written[view.topic]]
        records = [record._replace(partition=int("moldau.retraction" in record.headers)) for record in records]
        topic = view_of(topics, records, columns=view.columns, kind=view.kind, has_row_keys=view.has_row_keys)
        results.append(dashboard.query(f"FROM {topic} ORDER BY ALL").rows())
    assert results[0] == results[1] != []


def test_every_query_warns_of_rows_from_before_a_rename(dashboard, topics):
    view = view_of(topics, [{"old": 1}, {"n": 2}], kind="windowed")
    for table in (view, view, view, f"topic('{view}')"):
        assert "n is NULL in the rows from before" in str(dashboard.query(f"SELECT sum(n) FROM {table}").warnings)


def test_the_old_topic_of_a_view_names_the_new_topic(dashboard, topics):
    old = view_of(topics, [], program="mover")
    new = topics.new()
    connection = dashboard.connection
    view = ViewDeclaration(
        program="", name="v", topic=new, topic_id="", kind=ViewKind.WINDOWED, columns={"n": "INTEGER"}
    )
    wait_until(lambda: old in dashboard.views())
    for _ in range(2):
        publish_views(connection, Admin(connection), "mover", [view], [new])
        wait_until(lambda: f"query {new} instead" in str(dashboard.query(f"FROM {old}").warnings))


@pytest.fixture(scope="module")
def parcels(topics):
    """A view with a JSON column, and with dates as text."""
    details = [
        {"city": "Brno", "zip": "602", "kg": 10, "tags": ["ab"], "sent": "2026-03-01T10:00:00Z"},
        {"city": "Praha", "zip": "110", "kg": 9.25, "tags": ["a", "b"]},
        {"city": None, "kg": 100},
    ]
    rows = [{"n": n, "details": value, "day": f"2026-03-0{n}"} for n, value in enumerate(details, 1)]
    return view_of(topics, rows, columns={"n": "INTEGER", "details": "JSON", "day": "VARCHAR"})


@pytest.mark.parametrize(
    ("clauses", "numbers"),
    [
        ("WHERE details.city LIKE 'Br%' AND details.zip = '602' AND details.city::TEXT = 'Brno'", [1]),
        ("WHERE details.zip IN ('110') AND details.city IN (SELECT 'Praha')", [2]),
        ("JOIN (SELECT '602' AS zip) ON details.zip = zip", [1]),
        ("WHERE details.city IS NULL AND coalesce(details.city, 'none') = 'none'", [3]),
        ("WHERE details.kg > 9 AND details.kg < '10'", [2]),
        ("WHERE details.sent > DATE '2026-03-01' AND details.sent < '2026-03-01 12:00'", [1]),
        ("WHERE len(details.tags) = 1 AND 'a' NOT IN details.tags", [1]),
        ("""WHERE details.city = '"Brno"' AND (details->'zip') = to_json('602')""", [1]),
        ("QUALIFY details.kg = max(details.kg) OVER ()", [3]),
        ("GROUP BY ALL ORDER BY 2 DESC", [2, 1, 3]),
        ("ORDER BY details.kg", [2, 1, 3]),
    ],
)
def test_json_is_compared_by_value_and_keeps_its_type(dashboard, parcels, clauses, numbers):
    result = dashboard.query(f"SELECT n, details.city FROM {parcels} {clauses}")
    assert ([n for n, _ in result.rows()], result.types) == (numbers, ["INTEGER", "JSON"])


def test_json_is_recognized_under_aliases_and_inside_other_statements(database, parcels):
    result = database.query(f"""CREATE TABLE copied AS WITH sent AS (SELECT details.kg, details.city FROM {parcels})
        SELECT kg AS weight, upper(city) FROM sent WHERE weight > 9 ORDER BY 1 LIMIT 1; FROM copied""")
    assert (result.columns, result.rows()) == (["weight", "upper(city)"], [("9.25", "PRAHA")])


@pytest.mark.parametrize(
    ("expression", "value"),
    [
        ("count(*) FILTER (day >= DATE '2026-03-02')", 2),
        ("sum(details.kg)", 119.25),
        ("max(n) FILTER (details.tags[1] = 'a')", 2),
        ("max(details.city[1:2])", "Pr"),
        ("median(details.kg)", 10),
        ("max(n * 1000000000)", 3_000_000_000),
    ],
)
def test_types_are_inferred_if_the_declared_ones_fail(dashboard, parcels, expression, value):
    assert dashboard.query(f"SELECT {expression} FROM {parcels}").rows() == [(value,)]


def test_a_flag_chooses_inferred_types_where_both_are_valid(dashboard, topics, parcels, capsys):
    query = f"SELECT details.tags[1] AS tag FROM {parcels} WHERE n = 2"
    result = dashboard.query(query)
    assert result.rows() == [('"b"',)]
    assert "counts from 0" in str(result.warnings)
    assert Commands(topics.bootstrap, capsys).json(f"sql --infer-view-types '{query}'") == [{"tag": "a"}]


def test_masks_hold_for_json_values_and_inferred_types(database, parcels):
    mask = record_mask(TopicMask(value=[FieldMask(fields=(("details", "zip"), ("card", "pin")))]))
    with sql.Database(database.connection, masks=lambda _: mask) as masked:
        assert not masked.query(f"FROM {parcels} WHERE details.zip LIKE '6%'").rows()
        assert masked.query(f"SELECT details.zip FROM {parcels} WHERE details.kg + 1 = 11").rows() == [(HIDDEN,)]
        assert masked.query('SELECT card.pin, card.bank FROM "json"').rows() == [(HIDDEN, "x")]


@pytest.mark.parametrize(
    ("condition", "value"),
    [("details.city = $1", b"Brno"), ("details.zip = $1", b"602"), ("day < $1::DATE", b"2026-03-02")],
)
def test_the_postgres_port_returns_the_types_that_it_has_described(database, parcels, condition, value):
    with sql.Database(database.connection, views_as_tables=True) as own:
        queries = PostgresQueries(own, "ada")
        text = f"SELECT n, day FROM {parcels} WHERE {condition}"
        described = queries.describe(text, [], {})
        parameter = parameter_value(own.duckdb, postgres_type(described.parameter_types[0]).oid, value, False)
        result = queries.query(text, [parameter], {})
        assert ([n for n, _ in result.rows()], result.types) == ([1], described.types)


@pytest.mark.parametrize(
    ("condition", "parameters", "expected"),
    [
        ("sent BETWEEN '2026-03-02 00:00:00' AND '2026-03-02 23:59:59'", None, [0, 1, 2]),
        ("sent >= '2026-03-02 12:00'", None, [1, 3]),
        ("coalesce(sent, '') >= '2026-03-02 12:00'", None, [1, 3]),
        ("true GROUP BY n, sent HAVING max(sent) >= '2026-03-02 12:00'", None, [1, 3]),
        ("sent >= ? AND n < ?", ["2026-03-02 12:00", 3], [1]),
        ("sent = '2026-03-02 09:00'", None, [0]),
        ("sent >= '2026-03-02T14:30'", None, [1, 3]),  # times in the same form are compared as text
    ],
)
def test_a_text_is_compared_with_a_time_of_another_form_as_a_time(database, topics, condition, parameters, expected):
    times = ["2026-03-02T09:00:00Z", "2026-03-02T15:00:00+01:00", "2026-03-02", "never"]
    rows = [{"n": n, "sent": sent} for n, sent in enumerate(times)]
    view = view_of(topics, rows, columns={"n": "INTEGER", "sent": "VARCHAR"})
    result = database.query(f"SELECT sent FROM {view} WHERE {condition} ORDER BY n", parameters)
    assert result.rows() == [(times[n],) for n in expected]


def test_a_copy_of_json_members_gets_a_warning(database):
    assert "as JSON text" in str(database.query('CREATE TEMP TABLE members AS SELECT doc.a FROM "json"').warnings)
