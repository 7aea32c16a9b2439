"""A captured table has the same rows as the table in its database."""

from __future__ import annotations

from contextlib import ExitStack

import psycopg
import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient

from moldau import sql
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import set_config_of_topics
from moldau.client.config import Connection
from moldau.client.pipeline.failed_feeds import FailedFeed
from moldau.client.pipeline.model import NodeKind
from moldau.client.views import feed_watch
from moldau.client.views.store import read_declarations
from moldau.connect.runtime.source import table_declarations
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.serialization.masks.rules import FieldMask, TopicMask
from moldau.serialization.registry_client import registry_client
from moldau.sql.service.record_masks import record_mask
from tests.connect.cdc.mysql.mysql_capture import settings_for
from tests.connect.conftest import registry, registry_api  # noqa: F401
from tests.interop.conftest import apache_kafka  # noqa: F401
from tests.sql.captured.shop import LARGE_TEXT, LIMITS, SNAPSHOT
from tests.support.apps.postgres_capture import TYPES, TYPES_SETUP
from tests.support.postgres_port import postgres_port
from tests.support.security.limited_user import team_in
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

TABLE = "CREATE TABLE t (id int PRIMARY KEY, item text); INSERT INTO t VALUES (1, 'tea'), (2, 'jam')"
ROWS = [(1, "tea"), (2, "jam")]
TYPED = """
CREATE TABLE t (id int PRIMARY KEY, s smallint, b bigint, price numeric(9, 2), f float8, ok bool, item text, day date,
    clock time, local timestamp, instant timestamptz, span interval, u uuid, data bytea, doc jsonb, tags text[]);
INSERT INTO t VALUES (1, 2, 3, 19.90, 0.1, true, 'é', '2024-02-29', '12:34:56.789', '2024-03-04 05:06:07.123456',
    '2024-03-04 05:06+02', '1 day 2 hours', gen_random_uuid(), '\\x00ff', '{"a": [1, null]}', '{a,NULL}');
INSERT INTO t (id) VALUES (2)
"""
MIGRATIONS = [
    "UPDATE t SET n = n + 1 WHERE id < 3",
    "DELETE FROM t WHERE id = 3",
    "ALTER TABLE t ADD extra int",
    "ALTER TABLE t ADD filled int DEFAULT 7",
    "ALTER TABLE t RENAME COLUMN item TO title",
    "UPDATE t SET n = 50 WHERE id = 1",
    "ALTER TABLE t DROP filled",
    "ALTER TABLE t ADD filled text",
    "ALTER TABLE t RENAME COLUMN id TO code",
    "UPDATE t SET code = 1000 WHERE code = 5",
]
EMPTY_TABLES = {"moldau.empty.topics.enabled": "true"}
EMPTYING = ["TRUNCATE t", "ALTER TABLE t ADD late int", "INSERT INTO t (code, n) VALUES (1, 1)"]


@pytest.fixture(scope="module")
def ports(cluster):
    with postgres_port(cluster.bootstrap) as url, ExitStack() as stack:
        options = (f"-c moldau.dialect={dialect}" for dialect in ("duckdb", "postgres"))
        yield [stack.enter_context(psycopg.connect(url, autocommit=True, options=option)) for option in options]


def use_mysql(shop, server) -> None:
    server.emptied()
    own = {"name": shop.prefix, "topic.prefix": shop.prefix, "connector.class": "MySqlConnector"}
    shop.config = settings_for(server) | own
    shop.run = server.execute


def follow(shop, ports, statements) -> None:
    """Run each statement while the connector runs, and compare the table in both dialects and without a cache."""

    def current() -> object:
        try:
            result = shop.query("FROM shop.t ORDER BY 1")
        except sql.QueryError as error:
            return error
        return result.warnings or (result.columns, [tuple(row.values()) for row in result.to_arrow().to_pylist()])

    names = "SELECT column_name FROM information_schema.columns WHERE table_name = 't' ORDER BY ordinal_position"
    with shop.rig.worker() as worker, sql.Database(shop.rig.connection) as uncached:
        worker.create(shop.config)
        for statement in statements:
            shop.run(statement)
            rows = list(shop.run("SELECT * FROM t ORDER BY 1"))
            wanted = [name for (name,) in shop.run(names)], rows
            wait_until(lambda wanted=wanted: current() == wanted, statement, state=current)
            assert shop.rows(reader=uncached) == rows, statement
            for port in ports:
                assert port.execute(f"SELECT * FROM {shop.prefix}.t ORDER BY 1", prepare=False).fetchall() == rows
        shop.run("DROP TABLE t")
        wait_until(lambda: "t" not in shop.declared())


def test_postgresql_table_follows_changes_and_migrations(shop, ports):
    shop.run("CREATE TABLE t (id int PRIMARY KEY, item text, n int)")
    shop.run("INSERT INTO t SELECT n, 'item ' || n, n FROM generate_series(1, 20) n")
    large = f"UPDATE t SET item = {LARGE_TEXT} WHERE id = 1"
    retyping = "ALTER TABLE t ALTER title TYPE int USING length(title)"
    replacing = """CREATE TABLE u (LIKE t INCLUDING ALL); INSERT INTO u SELECT * FROM t WHERE code < 9;
        DROP TABLE t; ALTER TABLE u RENAME TO t"""
    follow(shop, ports, ["SELECT 1", large, *MIGRATIONS, retyping, replacing, *EMPTYING])


def test_mysql_table_follows_changes_and_migrations(shop, ports, binlog_mysql):
    use_mysql(shop, binlog_mysql)
    shop.run("CREATE TABLE t (id int PRIMARY KEY, item text, n int, price decimal(9, 2), made datetime(6), day date)")
    for number in range(1, 9):
        shop.run(f"INSERT INTO t VALUES ({number}, 'é', 1, 19.9, '2024-03-04 05:06:07.123456', '2024-02-29')")
    follow(shop, ports, ["SELECT 1", *MIGRATIONS, "ALTER TABLE t MODIFY n varchar(9)", *EMPTYING])


@pytest.mark.parametrize("is_mysql", [False, True])
def test_a_table_that_never_had_a_row_exists(shop, ports, request, is_mysql):
    if is_mysql:
        use_mysql(shop, request.getfixturevalue("binlog_mysql"))
    shop.config |= EMPTY_TABLES
    shop.capture("CREATE TABLE old (id int PRIMARY KEY)")
    assert shop.declared() == ["old"]
    statements = [
        "CREATE TABLE t (id int PRIMARY KEY, item text, unused int)",
        "ALTER TABLE t ADD n int",
        "ALTER TABLE t RENAME COLUMN item TO title",
        "ALTER TABLE t DROP unused",
        "INSERT INTO t VALUES (1, 'tea', 2)",
    ]
    follow(shop, ports, statements)


@pytest.mark.old_defaults
def test_an_empty_table_gets_a_topic_only_on_request(shop, cluster, caplog):
    admin = Admin(cluster)
    shop.capture("CREATE TABLE t (id int PRIMARY KEY)")
    assert not admin.has_topic(shop.topic)
    shop.config |= EMPTY_TABLES | {
        "topic.creation.default.partitions": "3",
        "topic.creation.groups": "rejected",
        "topic.creation.rejected.include": ".*u",
        "topic.creation.rejected.replication.factor": "9",
    }
    shop.capture("CREATE TABLE u (id int PRIMARY KEY)")
    assert admin.partition_counts([shop.topic]) == {shop.topic: 3}
    assert shop.declared() == ["t"]
    assert "cannot create the topics of empty tables" in caplog.text


def test_the_port_has_the_types_and_values_of_postgresql(shop, database, ports):
    shop.capture(TYPED)
    for port, json_type in zip(ports, ("json", "jsonb"), strict=True):
        shop.run(f"ALTER TABLE t ALTER doc TYPE {json_type}")  # the connector is stopped, so only the reference changes
        theirs = database.connection.execute("SELECT * FROM t ORDER BY id")
        ours = port.execute(f"SELECT * FROM {shop.prefix}.t ORDER BY id")
        assert [column[:2] for column in ours.description] == [column[:2] for column in theirs.description]
        assert ours.fetchall() == theirs.fetchall()
    halves = [port.execute(f"SELECT b / 2 FROM {shop.prefix}.t WHERE id = %s", [1]).fetchone() for port in ports]
    assert halves == [(1.5,), (1,)]


def test_values_are_exact_or_rejected_in_the_postgres_dialect(shop, ports):
    shop.capture(
        "CREATE EXTENSION IF NOT EXISTS hstore",
        """CREATE TABLE t (id int PRIMARY KEY, span interval, short interval[], long interval[], docs json[],
            tags hstore, mac macaddr);
        INSERT INTO t VALUES (1, '36 hours', '{2 hours,NULL}', '{1 mon}', '{"[1,  2]"}', 'a=>1', '08:00:2b:01:02:03');
        INSERT INTO t (id, span) VALUES (2, '-24 hours'), (3, '1 day'), (4, '1 mon -3 days 25:00:00.5')""",
    )
    query = "SELECT span::text, extract(day FROM span), short::text, docs::text FROM {}.t ORDER BY id"
    assert ports[1].execute(query.format(shop.prefix)).fetchall() == shop.run(query.format("public"))
    rejected = {"long": "interval.handling.mode=string", "tags -> 'a'": "hstore", "mac = '08002B010203'": "macaddr"}
    for value, problem in rejected.items():
        with pytest.raises(psycopg.Error, match=problem):
            ports[1].execute(f"SELECT {value} FROM {shop.prefix}.t")


def test_enums_of_mysql_sort_in_the_order_of_their_labels(shop, ports, binlog_mysql):
    use_mysql(shop, binlog_mysql)
    creation = "CREATE TABLE t (id int PRIMARY KEY, state enum('new', 'a,b', 'done'))"
    steps = [
        [creation, "INSERT INTO t VALUES (1, 'done'), (2, 'new'), (3, 'a,b')", "INSERT IGNORE INTO t VALUES (4, '?')"],
        ["ALTER TABLE t MODIFY state enum('new', 'a,b', 'done', 'closed')", "INSERT INTO t VALUES (5, 'closed')"],
    ]
    for statements in steps:
        shop.capture(*statements)
        ours = ports[1].execute(f"SELECT * FROM {shop.prefix}.t ORDER BY state").fetchall()
        assert ours == list(shop.run("SELECT * FROM t ORDER BY state"))
    assert ports[1].execute(f"SELECT id FROM {shop.prefix}.t WHERE state = 'unknown'").fetchall() == []


@pytest.mark.parametrize(
    "converter",
    [
        "Avro",
        *(pytest.param(name, marks=pytest.mark.prove) for name in ("Json", "MessagePack", "Protobuf", "JsonSchema")),
    ],
)
def test_every_converter_gives_the_same_rows(shop, cluster, registry, converter):  # noqa: F811
    shop.capture(TYPED)
    expected = shop.rows()
    shop.config |= dict.fromkeys(("name", "topic.prefix", "slot.name"), f"other_{shop.prefix}")
    for side in ("key", "value"):
        shop.config[f"{side}.converter"] = f"{converter}Converter"
        if converter not in ("Json", "MessagePack"):
            shop.config[f"{side}.converter.schema.registry.url"] = registry
    shop.capture()
    with sql.Database(cluster, registry_client(registry, {})) as reader:
        assert shop.rows(reader=reader) == expected
        table = "CREATE TABLE t WITH (topic = 'shop.public.t', changes = 'debezium'"
        assert shop.rows(f"{table}, columns_version = 1); FROM t ORDER BY 1", reader)[1] == expected[1]
        if converter == "Avro":  # without the option, the registry's types stay
            assert shop.query(f"{table}); SELECT price FROM t", reader).types == ["DECIMAL(38,2)"]


@pytest.mark.prove
def test_an_ordinary_value_of_every_type_is_readable(shop, database):
    columns = ", ".join(f"c{index} {kind}" for index, kind in enumerate(TYPES))
    shop.run(TYPES_SETUP, f"CREATE TABLE t (id int PRIMARY KEY, {columns})")
    database.connection.execute(
        f"INSERT INTO t VALUES (1{', %s' * len(TYPES)})", [texts[0] for texts in TYPES.values()]
    )
    shop.capture()
    [row] = shop.rows("SELECT COLUMNS(*)::TEXT FROM shop.t")
    assert None not in row


def test_a_value_that_does_not_fit_fails_only_its_column_until_it_is_corrected(shop):
    shop.capture(
        "CREATE TABLE t (id int PRIMARY KEY, n numeric, old date, day date, a timestamp, b timestamptz, third numeric)",
        "INSERT INTO t VALUES (1, 'NaN', '0044-03-15 BC', 'infinity', '-infinity', 'infinity', 1 / 3.0)",
    )
    assert shop.rows("SELECT day::TEXT, a::TEXT, b::TEXT FROM shop.t") == [("infinity", "-infinity", "infinity")]
    assert "third are rounded" in shop.query("SELECT third FROM shop.t").warnings[0]
    for column in ("n", "old"):
        with pytest.raises(sql.QueryError, match=f"{column} cannot be read"):
            shop.rows(f"SELECT {column} FROM shop.t")
    shop.capture("UPDATE t SET n = 1")
    assert shop.rows("SELECT n FROM shop.t") == [(1,)]


def test_a_repeated_query_reads_only_new_records(shop):
    shop.capture(TABLE, "INSERT INTO t SELECT generate_series(3, 500)")
    assert shop.query("DESCRIBE shop.t").records_read == 0
    assert shop.query("FROM shop.t").records_read >= 500
    shop.capture("DELETE FROM t WHERE id = 1")
    result = shop.query("FROM shop.t")
    assert result.row_count == 499
    assert result.records_read < 20


@pytest.mark.parametrize("is_added_later", [False, True])
def test_a_table_is_not_declared_before_its_first_snapshot_has_ended(shop, cluster, monkeypatch, is_added_later):
    statements = TABLE, "INSERT INTO t SELECT generate_series(3, 50)"
    counts = []

    def count_and_declare(*arguments):
        counts.extend(shop.rows("SELECT count(*) FROM records('shop.public.t')"))
        set_config_of_topics(*arguments)

    monkeypatch.setattr(table_declarations, "set_config_of_topics", count_and_declare)
    shop.config |= {"max.batch.size": "10", "incremental.snapshot.chunk.size": "10", "transaction.boundary": "poll"}
    if is_added_later:
        shop.config["table.exclude.list"] = "public.t"
        shop.capture(*statements)
        del shop.config["table.exclude.list"]
        shop.capture()
    else:
        Admin(cluster).create_topic(shop.topic, 1, 1, {})  # as `moldau up` does for a program's input
        shop.capture(*statements)
    assert counts == [(50,)]


def test_tables_are_named_by_their_prefix_and_topics_keep_their_names(shop, cluster):
    shop.capture(TABLE, 'CREATE TABLE "My Items" (id int PRIMARY KEY); INSERT INTO "My Items" VALUES (2)')
    joined = shop.query('SELECT shop.t.item FROM "shop".T JOIN shop."My Items" USING (id)')
    assert joined.to_arrow().to_pylist() == [{"item": "jam"}]
    assert joined.warnings == []
    assert "after" in shop.query('FROM "shop.public.t"').columns
    assert read_declarations(cluster, [shop.topic]) == {}
    with pytest.raises(sql.QueryError, match="missing does not exist"):
        shop.query("FROM shop.missing")
    try:
        shop.capture("CREATE SCHEMA sales; CREATE TABLE sales.t (id int PRIMARY KEY); INSERT INTO sales.t VALUES (9)")
    finally:
        shop.run("DROP SCHEMA sales CASCADE")
    assert shop.declared() == ["My Items", "public.t", "sales.t"]
    assert shop.rows('FROM shop."sales.t"') == [(9,)]
    with pytest.raises(sql.QueryError, match="several captured tables"):
        shop.rows()


def test_a_query_warns_if_the_connector_has_failed(shop, cluster, monkeypatch):
    shop.capture(TABLE)
    [topic] = Admin(cluster).new_topics([shop.topic])
    feeds = {topic.id: [FailedFeed(NodeKind.SOURCE, "capture", is_blocked=False)]}
    monkeypatch.setattr(feed_watch, "read_failed_feeds", lambda topic_id, _: feeds.get(topic_id, []))
    assert "the connector 'capture', which feeds it, has failed" in shop.query("FROM shop.t").warnings[0]


def test_a_table_without_a_key_can_only_grow(shop):
    shop.capture("CREATE TABLE t (n int); ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t VALUES (1), (1)")
    assert shop.rows() == [(1,), (1,)]
    shop.capture("UPDATE t SET n = 2")
    with pytest.raises(sql.QueryError, match="give the table a primary key"):
        shop.rows()
    shop.capture("ALTER TABLE t ADD id serial PRIMARY KEY")
    assert shop.rows("FROM shop.t ORDER BY id") == [(2, 1), (2, 2)]


def test_a_generated_column_stays_declared_after_a_delete(shop):
    shop.capture(TABLE, "ALTER TABLE t ADD twice int GENERATED ALWAYS AS (2 * id) STORED")
    shop.capture("DELETE FROM t WHERE id = 1")
    assert shop.rows() == [(2, "jam", 4)]


def test_rows_that_retention_has_removed_are_reported_until_a_new_snapshot(shop, cluster):
    shop.capture(TABLE)
    assert shop.rows() == ROWS
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    for deleted in admin.delete_records([TopicPartition(shop.topic, number, -1) for number in range(2)]).values():
        deleted.result()
    with pytest.raises(sql.QueryError, match="retention has removed"):
        shop.rows()
    with sql.Database(cluster) as shell:
        result = shop.query("FROM shop.t", shell)
    assert result.is_incomplete
    assert "retention has removed" in result.warnings[0]
    shop.capture(SNAPSHOT)
    assert shop.rows() == ROWS


def test_masks_of_the_topic_apply_under_every_name_of_a_column(shop, cluster):
    shop.capture("CREATE TABLE t (id int PRIMARY KEY, pin int); INSERT INTO t VALUES (1, 11), (2, NULL)")
    shop.capture("ALTER TABLE t RENAME pin TO code")
    for path in ("pin", "code", "after.pin", "payload.after.code", "**.pin", "after"):
        mask = record_mask(TopicMask([], [FieldMask(fields=(tuple(path.split(".")),), text="hidden")], {}))
        with sql.Database(cluster, limits=LIMITS, masks={shop.topic: mask}.get) as masked:
            assert shop.rows("SELECT code FROM shop.t", masked) == [("hidden",)] * 2
            assert masked.captured_tables()[shop.prefix, "t"].columns["code"] == "VARCHAR"


def test_writing_suffices_to_declare_and_readers_need_the_rights_of_the_topic(shop, tmp_path):
    with team_in(tmp_path / "broker") as team, sql.Database(team.bob, limits=LIMITS) as bob:
        shop.rig.connection = team.admin
        shop.capture(TABLE)
        assert bob.captured_tables() == {}
        with pytest.raises(sql.QueryError, match="does not exist"):
            shop.rows(reader=bob)
        with pytest.raises(sql.QueryError, match=r"SHOW TABLES lists the tables\.$"):
            bob.query("FROM t")
        team.allow(f"write on topic {shop.topic}", "all on transactional-id '*'", "all on topic prefixed connect")
        shop.rig.connection = team.bob
        shop.capture("ALTER TABLE t RENAME item TO title")
        with pytest.raises(sql.QueryError, match="needs READ"):
            shop.rows(reader=bob)
        team.allow(f"read on topic {shop.topic}")
        assert shop.rows("SELECT id, title FROM shop.t ORDER BY 1", bob) == ROWS


def test_a_rejected_declaration_does_not_stop_the_capture_and_is_made_up_for(shop, monkeypatch, caplog):
    def reject(*_):
        raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, "denied")

    for statement, problem in [(TABLE, "does not exist"), ("ALTER TABLE t RENAME item TO title", "not declared that")]:
        with monkeypatch.context() as patched:
            patched.setattr(table_declarations, "set_config_of_topics", reject)
            shop.capture(statement)
        assert "cannot declare its tables" in caplog.text
        with pytest.raises(sql.QueryError, match=problem):
            shop.rows()
        shop.capture()
        assert shop.rows() == ROWS


@pytest.mark.parametrize(
    "settings", [{"transforms": "flat", "transforms.flat.type": "ExtractNewRecordState"}, {"skipped.operations": "d"}]
)
def test_a_capture_that_changes_or_skips_rows_withdraws_its_declaration(shop, settings):
    shop.capture(TABLE)
    assert shop.declared() == ["t"]
    shop.config |= settings
    shop.capture("INSERT INTO t VALUES (3, 'ale')")
    assert shop.declared() == []
    assert shop.rows("SELECT count(*) FROM records('shop.public.t')") == [(3,)]


@pytest.mark.prove
def test_a_capture_runs_on_apache_kafka_without_declarations(shop, apache_kafka, caplog):  # noqa: F811
    shop.rig.connection = Connection.build(apache_kafka.bootstrap, "")
    shop.capture(TABLE)
    shop.capture("ALTER TABLE t ADD extra int")
    assert len(shop.rig.values(shop.topic)) == 3
    assert "declare" not in caplog.text


@pytest.mark.prove
def test_a_table_that_is_decoded_in_bulk_has_the_same_rows(shop, cluster):
    shop.capture(
        "CREATE TABLE t (id int PRIMARY KEY, item text, price numeric(9, 2), made timestamp, old date, f float8)",
        "INSERT INTO t SELECT n, 'item ' || n, n / 7.0, now(), now(), n / 3.0 FROM generate_series(1, 100000) n",
        f"UPDATE t SET old = '0044-03-15 BC', item = {LARGE_TEXT} WHERE id = 700",
    )
    shop.capture(
        "ALTER TABLE t RENAME item TO title", "UPDATE t SET f = 1 WHERE id < 999; DELETE FROM t WHERE id < 400"
    )
    query = "SELECT id, title, price, made, f FROM {} ORDER BY id"
    expected = shop.run(query.format("t"))
    with sql.Database(cluster, limits=sql.Limits(view_cache_bytes=128 << 20)) as cached:
        assert shop.rows(query.format("shop.t")) == expected
        assert shop.rows(query.format("shop.t"), cached) == expected
        assert shop.query("FROM shop.t SELECT id", cached).records_read < 20
