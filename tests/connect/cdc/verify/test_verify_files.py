"""`connect verify` takes tables, columns and keys from the connectors' files, and reports through the command line."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable
from pathlib import Path

import pytest

from moldau.cli.main import run
from tests.connect.cdc.verify.database_pair import Pair
from tests.support.brokers.ports import free_port

pytestmark = pytest.mark.external

KAFKA = "org.apache.kafka.connect.transforms."
UNWRAP = {"transforms.unwrap.type": "io.debezium.transforms.ExtractNewRecordState"}


@pytest.fixture
def users(pair: Pair) -> Pair:
    pair.source(
        "CREATE TABLE users (id int PRIMARY KEY, name text, mail text, secret text)",
        "INSERT INTO users SELECT n, 'u' || n, n || '@example.org', 's' FROM generate_series(1, 5) n",
    )
    return pair


def command(pair: Pair, capsys: pytest.CaptureFixture[str], *options: str) -> tuple[int, str, str]:
    code = run(["connect", "verify", *pair.files(), "--wait", "0", *options])
    return code, *capsys.readouterr()


def test_routers_renames_and_field_lists_are_followed(users: Pair) -> None:
    users.capture |= {
        "column.exclude.list": "public.users.secret",
        "transforms": "route",
        "transforms.route.type": f"{KAFKA}RegexRouter",
        "transforms.route.regex": r"db\.public\.(.*)",
        "transforms.route.replacement": "db.$1",
    }
    users.sink |= UNWRAP | {
        "table.name.format": "copy_${topic}",
        "transforms": "unwrap,rename",
        "transforms.unwrap.add.fields": "op,table,source.ts_ms,lsn",
        "transforms.unwrap.delete.tombstone.handling.mode": "rewrite",
        "transforms.rename.type": f"{KAFKA}ReplaceField$Value",
        "transforms.rename.renames": "name:mail,mail:name",
    }
    users.copy()
    users.source("DELETE FROM users WHERE id = 1")
    users.target(
        """UPDATE "copy_db.users" SET __deleted = 'true' WHERE id IN (1, 2)""",
        """UPDATE "copy_db.users" SET name = mail, mail = name WHERE id = 3""",
    )
    assert users.differences() == [("different", 3, "mail", "name"), ("missing", 2)]
    assert [*users.verify().tables[0].skipped_columns] == ["__op", "__source_ts_ms", "__lsn"]


def test_a_column_that_should_be_masked_must_be_masked(users: Pair) -> None:
    users.capture |= {"column.mask.hash.v2.SHA-256.with.salt.x": "public.users.mail"}
    users.sink |= UNWRAP | {
        "table.name.format": "users",
        "transforms": "unwrap,mask",
        "transforms.mask.type": f"{KAFKA}MaskField$Value",
        "transforms.mask.fields": "secret",
    }
    users.copy()
    users.target("UPDATE users SET mail = '2@example.org', secret = 's' WHERE id = 2")
    assert users.differences() == [("different", 2, "mail", "secret")]


def test_rows_are_matched_by_their_hashed_key(users: Pair) -> None:
    users.capture |= {"column.mask.hash.v2.SHA-256.with.salt.x": "public.users.mail", "moldau.masks.strict": "true"}
    users.capture["message.key.columns"] = "public.users:mail"
    users.sink["table.name.format"] = "users"
    users.copy()
    users.target("UPDATE users SET name = 'other' WHERE id = 2")
    assert users.differences() == [("different", hashlib.sha256(b"x2@example.org").hexdigest(), "name")]


def test_debeziums_sink_names_tables_and_keys_in_its_own_way(users: Pair) -> None:
    users.capture["message.key.columns"] = "public.users:name"
    users.sink = {
        "name": "sink",
        "connector.class": "io.debezium.connector.jdbc.JdbcSinkConnector",
        "topics": "db.public.users",
        "insert.mode": "upsert",
        "primary.key.mode": "record_key",
        "schema.evolution": "basic",
        "field.exclude.list": "secret",
        **users.target.settings,
    }
    users.copy()
    users.target("UPDATE db_public_users SET id = 0 WHERE name = 'u4'")
    assert users.differences() == [("different", "u4", "id")]


def test_the_publication_selects_rows_and_columns(users: Pair) -> None:
    users.source("CREATE PUBLICATION dbz_publication FOR TABLE users (id, name) WHERE (id > 3)")
    users.target("CREATE TABLE users (id int PRIMARY KEY, name text)", "INSERT INTO users VALUES (3, 'u3'), (4, 'u4')")
    assert users.differences() == [("extra", 3), ("missing", 5)]


@pytest.mark.parametrize("via_root", ["true", "false"])
def test_partitions_are_compared_with_the_table_that_they_share(pair: Pair, via_root: str) -> None:
    pair.source(
        "CREATE TABLE sales (id int PRIMARY KEY) PARTITION BY RANGE (id)",
        "CREATE TABLE low PARTITION OF sales FOR VALUES FROM (0) TO (5); CREATE TABLE high PARTITION OF sales DEFAULT",
        "INSERT INTO sales SELECT generate_series(1, 9)",
    )
    pair.capture["publish.via.partition.root"] = via_root
    pair.sink["table.name.format"] = "sales"
    pair.copy()
    pair.target("UPDATE sales SET id = 0 WHERE id = 7")
    assert pair.differences() == [("extra", 0), ("missing", 7)]
    assert pair.differences(tables=["public.(sales|low)"]) == [("extra", 0), ("missing", 7)]


def test_rows_that_are_routed_by_their_values_are_not_compared(users: Pair) -> None:
    users.source("CREATE TABLE visits (id int PRIMARY KEY, name text)", "INSERT INTO visits VALUES (1, NULL)")
    users.sink |= UNWRAP | {"transforms": "unwrap", "transforms.unwrap.route.by.field": "name"}
    users.sink["table.name.format"] = "${topic}"
    users.copy()
    report = users.verify()
    assert [table.result for table in report.tables] == ["not compared", "equal"]
    assert "different tables" in report.tables[0].problems[0]


def test_an_empty_table_is_compared_too(users: Pair) -> None:
    users.copy()
    users.source("DELETE FROM users", "CREATE TABLE unused (id int PRIMARY KEY)")
    assert users.differences() == [("extra", number) for number in range(1, 6)]


@pytest.mark.parametrize(
    ("capture", "sink", "problem"),
    [
        ({}, {"moldau.envelopes": "store"}, "stores change events"),
        (
            {},
            {"transforms": "t", "transforms.t.type": f"{KAFKA}TimestampRouter", "table.name.format": "${topic}"},
            "time",
        ),
        ({}, {"pk.fields": "name"}, "its key has no name"),
        (
            {
                "snapshot.select.statement.overrides": "public.users",
                "snapshot.select.statement.overrides.public.users": "SELECT * FROM users WHERE id > 1",
            },
            {},
            "its own SELECT",
        ),
    ],
)
def test_what_cannot_be_compared_is_named(users: Pair, capture: dict, sink: dict, problem: str) -> None:
    users.copy()
    users.capture |= capture
    users.sink |= sink
    [table] = users.verify().tables
    assert table.result == "not compared"
    assert problem in table.problems[0]


def test_a_column_that_records_lack_keeps_a_table_from_being_equal(users: Pair) -> None:
    users.capture["include.unknown.datatypes"] = "false"
    users.source("ALTER TABLE users ADD position pg_lsn")
    users.copy()
    assert "public.users.position" in users.verify().tables[0].problems[0]
    assert users.verify(ignored_columns=["position"]).result == "equal"


def test_an_unreadable_table_does_not_hide_the_others(users: Pair) -> None:
    users.source("CREATE TABLE open AS SELECT 1 AS id; ALTER TABLE open ADD PRIMARY KEY (id)")
    users.copy()
    users.source("DROP ROLE IF EXISTS verifier; CREATE ROLE verifier LOGIN; GRANT SELECT ON open TO verifier")
    users.source("GRANT USAGE ON SCHEMA public TO verifier")
    users.capture["database.user"] = "verifier"
    results = {table.sources[0]: table.result for table in users.verify().tables}
    assert results == {"public.open": "equal", "public.users": "not compared"}


def test_the_command_prints_keys_and_the_repair(users: Pair, capsys: pytest.CaptureFixture[str]) -> None:
    users.copy()
    assert command(users, capsys)[0] == 0
    users.target("UPDATE users SET name = '' WHERE id = 2")
    code, out, err = command(users, capsys)
    assert (code, out.splitlines()[1].split()) == (1, ["users", "different", "id=2", "name"])
    assert "  moldau connector snapshot capture public.users\n" in err
    code, out, _ = command(users, capsys, "-o", "json")
    [table] = json.loads(out)["tables"]
    assert (code, table["rows"], table["keys"]) == (
        1,
        5,
        [{"kind": "different", "key": {"id": 2}, "columns": ["name"]}],
    )


def test_a_missing_table_is_a_difference(users: Pair, capsys: pytest.CaptureFixture[str]) -> None:
    code, out, _ = command(users, capsys)
    assert (code, out.splitlines()[-1]) == (1, "users: the table does not exist, but the source has rows for it")


def test_comparing_no_table_is_an_error(users: Pair, capsys: pytest.CaptureFixture[str]) -> None:
    users.sink["topics.regex"] = "other.*"
    code, _, err = command(users, capsys)
    assert code == 6
    assert "the sink reads no topic for public.users" in err


def test_a_topic_without_a_table_is_named(users: Pair, capsys: pytest.CaptureFixture[str]) -> None:
    users.copy()
    del users.sink["topics.regex"]
    users.sink["topics"] = "db.public.users,db.public.typo"
    code, out, _ = command(users, capsys)
    assert code == 6
    assert "the sink reads db.public.typo" in out


def test_tables_and_columns_that_mysql_hides_are_not_equal(pair_of: Callable[[str, str], Pair]) -> None:
    pair = pair_of("mariadb", "sqlite")
    for table in ("hidden", "partly"):
        pair.source(f"CREATE TABLE {table} (id int PRIMARY KEY, n int)", f"INSERT INTO {table} VALUES (1, 1)")
    pair.copy()
    pair.source("CREATE OR REPLACE USER verifier@'127.0.0.1'", "GRANT SELECT (id) ON partly TO verifier@'127.0.0.1'")
    pair.capture |= {"database.user": "verifier", "table.include.list": "shop.hidden,shop.partly"}
    results = {table.sources[0]: table.result for table in pair.verify().tables}
    assert results == {"shop.hidden": "not compared", "shop.partly": "not compared"}


def test_an_unreachable_database_is_not_a_difference(users: Pair, capsys: pytest.CaptureFixture[str]) -> None:
    users.capture["database.port"] = str(free_port())
    code, _, err = command(users, capsys)
    assert code == 6
    assert "cannot connect to PostgreSQL" in err


def test_a_wrong_path_creates_no_sqlite_file(
    pair_of: Callable[[str, str], Pair], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    pair = pair_of("postgresql", "sqlite")
    pair.sink["connection.url"] = f"jdbc:sqlite:{tmp_path}/typo.db"
    assert (command(pair, capsys)[0], (tmp_path / "typo.db").exists()) == (6, False)


def test_other_connectors_are_rejected(users: Pair, capsys: pytest.CaptureFixture[str]) -> None:
    users.capture = {"name": "files", "connector.class": "FileStreamSource", "file": "in.txt", "topic": "lines"}
    code, _, err = command(users, capsys)
    assert (code, err) == (2, "error: files is not a capture connector of PostgreSQL, MySQL or MariaDB\n")


def test_config_providers_are_resolved(users: Pair, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    users.copy()
    (tmp_path / "db.properties").write_text(f"port={users.capture['database.port']}\n")
    worker = tmp_path / "worker.properties"
    worker.write_text("config.providers=vault\nconfig.providers.vault.class=FileConfigProvider\n")
    users.capture["database.port"] = f"${{vault:{tmp_path}/db.properties:port}}"
    assert command(users, capsys, "--worker", str(worker))[0] == 0


def test_a_terminal_gets_a_progress_bar(
    users: Pair, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    users.copy()
    users.source("ANALYZE users")
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    assert f"[{'#' * 12}{'-' * 18}] 2 of about 5 rows" in command(users, capsys, "--range-rows", "2")[2]


def test_clear_ends_the_report_of_the_copies_that_are_equal(users: Pair, capsys: pytest.CaptureFixture[str]) -> None:
    def marks_after(*options: str) -> list[str]:
        command(users, capsys, *options)
        rows = users.target.execute("SELECT topic FROM moldau_connect_offsets WHERE topic LIKE 'moldau:wrong%'")
        return sorted(text.split(" ", 2)[2] for (text,) in rows)

    users.source("CREATE TABLE other AS SELECT * FROM users", "ALTER TABLE other ADD PRIMARY KEY (id)")
    users.copy()
    names = ["other", "the topic db.public.other", "users"]
    for name in names:
        users.target(f"INSERT INTO moldau_connect_offsets VALUES ('sink', 'moldau:wrong kept_rows {name}', 0, 0)")
    users.target("INSERT INTO other (id) VALUES (9)")
    assert marks_after() == names
    assert marks_after("--clear", "--table", "public.users") == names[:2]
    assert marks_after("--clear") == names[:2]
    users.target("DELETE FROM other WHERE id = 9")
    assert marks_after("--clear") == []
