"""For the same changes, our records equal those of Debezium, live or recorded, and we continue from its offsets."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any

import pytest

from moldau.serialization.changes.snapshot_marks import find_mark
from tests.support.apps import postgres_capture as capture
from tests.support.apps.debezium import Debezium
from tests.support.apps.debezium_recordings import Topics, assert_equal_records, record_if_asked, recorded, repeatable
from tests.support.apps.postgres_capture import Database, Run
from tests.support.brokers.moldau_broker import MoldauBroker

pytestmark = [pytest.mark.external, pytest.mark.timeout(900)]

LARGE = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 500) n)"
MANY = "FROM generate_series(1, 3000) n)"
TIME = "'2026-03-04 05:06:07.123456Z'"
TABLES = [
    capture.TYPES_SETUP,
    capture.create_types_table("types"),
    *capture.insert_all_types("types", 1),
    """CREATE TABLE defaults (id serial, region text, a int NOT NULL DEFAULT -5, b text DEFAULT 'it''s',
        c numeric(6,2) NOT NULL DEFAULT 1.5, d boolean DEFAULT true, e timestamptz NOT NULL DEFAULT now(),
        f timestamp DEFAULT '2024-01-02 03:04:05', g date DEFAULT CURRENT_DATE, h uuid DEFAULT gen_random_uuid(),
        i mood DEFAULT 'ok', j jsonb DEFAULT '{}', k float8 DEFAULT 2.5, l int[] DEFAULT '{1}',
        m varchar(9) DEFAULT NULL, n bigint GENERATED ALWAYS AS IDENTITY, o interval DEFAULT '1 hour',
        p time DEFAULT '01:02:03', PRIMARY KEY (region, id))""",
    f"INSERT INTO defaults (region, e, g, h) VALUES ('north', {TIME}, {TIME}, md5('')::uuid)",
    """CREATE TABLE required (id int PRIMARY KEY, a text NOT NULL, b bigint NOT NULL, c numeric(6,2) NOT NULL,
        d timestamptz NOT NULL, e date NOT NULL, f boolean NOT NULL, g uuid NOT NULL, h jsonb NOT NULL,
        i bytea NOT NULL, j float8 NOT NULL, k timestamp NOT NULL, l int[] NOT NULL, m mood NOT NULL)""",
    "CREATE TABLE toast (id int PRIMARY KEY, n int, a text, b bytea, c text[], d int[], e jsonb, f hstore, g uuid[])",
    "CREATE TABLE whole (a int, b text); ALTER TABLE whole REPLICA IDENTITY FULL",
    "CREATE TABLE uniq (a int NOT NULL UNIQUE, b text); ALTER TABLE uniq REPLICA IDENTITY USING INDEX uniq_a_key",
    "CREATE TABLE generated (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (id * 2) STORED)",
    'CREATE TABLE "Odd Name" ("1st col" int PRIMARY KEY, secret varchar(12), long text, hashed text, gone int)',
    "INSERT INTO whole VALUES (1, 'x'), (2, 'y'); INSERT INTO generated VALUES (1)",
]
CHANGES = [
    *capture.insert_all_types("types", 11),
    "UPDATE types SET c_integer = 1 WHERE id = 1",
    "DELETE FROM types WHERE id = 2",
    f"INSERT INTO defaults (region, b, e, g, h) VALUES ('south', NULL, {TIME}, {TIME}, md5('')::uuid)",
    "UPDATE defaults SET region = 'east' WHERE id = 1; DELETE FROM defaults WHERE id = 2",
    f"""INSERT INTO required VALUES (1, 'a', 2, 3, {TIME}, {TIME}, true, md5('')::uuid, '1', 'b', 4, {TIME}, ARRAY[1],
        'ok')""",
    "DELETE FROM required",
    f"""INSERT INTO toast VALUES (1, 1, {LARGE}, {LARGE}::bytea, ARRAY[{LARGE}], (SELECT array_agg(hashint4(n)) {MANY},
        to_jsonb({LARGE}), hstore('k', {LARGE}), (SELECT array_agg(md5(n::text)::uuid) {MANY})""",
    "UPDATE toast SET n = 2",
    "UPDATE whole SET b = 'z' WHERE a = 1; DELETE FROM whole WHERE a = 2",
    "INSERT INTO uniq VALUES (1, 'x'); UPDATE uniq SET a = 2",
    "INSERT INTO generated VALUES (2)",
    """INSERT INTO "Odd Name" VALUES (1, 'hidden', 'abcdefgh', 'é', 5)""",
    "ALTER TABLE whole ADD COLUMN c int; INSERT INTO whole VALUES (3, 'w', 4)",
    "TRUNCATE whole",
    "SELECT pg_logical_emit_message(true, 'outbox', 'hello')",
]
VARIANTS = {
    "plain": {},
    "text": {
        "decimal.handling.mode": "string",
        "time.precision.mode": "isostring",
        "binary.handling.mode": "hex",
        "interval.handling.mode": "string",
        "hstore.handling.mode": "map",
        "skipped.operations": "none",
        "provide.transaction.metadata": "true",
        "schema.name.adjustment.mode": "avro",
        "field.name.adjustment.mode": "avro",
        "column.mask.with.3.chars": ".*secret",
        "column.truncate.to.4.chars": ".*long",
        "column.mask.hash.SHA-256.with.salt.pepper": ".*hashed",
        "column.exclude.list": ".*gone",
    },
    "connect": {
        "time.precision.mode": "connect",
        "binary.handling.mode": "base64",
        "skip.messages.without.change": "true",
    },
    "nanoseconds": {
        "time.precision.mode": "nanoseconds",
        "money.fraction.digits": "3",
        "column.exclude.list": "public.required.k",
    },
    "wide": {
        "decimal.handling.mode": "double",
        "time.precision.mode": "adaptive_time_microseconds",
        "include.unknown.datatypes": "true",
        "tombstones.on.delete": "false",
        "message.key.columns": "public.whole:b",
        "schema.name.adjustment.mode": "avro_unicode",
        "field.name.adjustment.mode": "avro_unicode",
        "column.mask.hash.v2.SHA-256.with.salt.pepper": ".*hashed,.*secret",
        "column.propagate.source.type": "public.required.*",
    },
}


@pytest.fixture(scope="module")
def debezium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Debezium]:
    directory = tmp_path_factory.mktemp("debezium")
    with MoldauBroker(directory) as broker, Debezium(directory, broker.bootstrap, ["postgres"]) as worker:
        yield worker


def start(debezium: Debezium, database: Database, name: str, settings: dict[str, str]) -> None:
    """Returns when it streams."""
    own = {"connector.class": capture.CONNECTOR_CLASS, "plugin.name": "pgoutput", "slot.name": name}
    debezium.create(name, {**database.settings, **own, "poll.interval.ms": "20", **settings})
    streams = "SELECT 1 FROM pg_stat_replication WHERE state IN ('streaming', 'catchup')"
    debezium.wait(lambda: database.run(streams), "its stream")


def flattened(value: Any, path: str) -> Iterator[tuple[str, Any]]:
    if isinstance(value, dict) and value:
        for name, each in value.items():
            if name == "fields":
                yield f"{path}.fields", [field["field"] for field in each]
                yield from flattened({field["field"]: field for field in each}, path)
            else:
                yield from flattened(each, f"{path}.{name}")
    else:
        yield path, value


def is_wrong_in_debezium(name: str, record: dict[str, Any]) -> bool:
    """The differences that docs/reference/connectors/capture-postgresql.md lists."""
    column = name.replace("_u005f", "_")
    op = record.get(".value.payload.op")
    return (
        "c_numeric_5__2_" in column  # it reads the scale -2 as 2046
        or (column.endswith("after.c_name") and op != "r")  # null, except in its snapshot
        # It writes null for an unchanged bytea in base64.
        or (
            name.endswith("after.b")
            and record.get(".value.schema.name") == "connect.public.toast.Envelope"
            and op == "u"
        )
        # Its snapshot drops "BC" and overflows for the infinities; its stream does not.
        or (column.endswith("after.c_date") and op == "r" and record[".value.payload.after.id"] in (3, 4, 5))
        or (name.endswith("payload.data_collections") and "essage" in str(record[name]))  # a Java object's address
    )


def fields(key: bytes | None, value: bytes | None, headers: Sequence[tuple[str, Any]]) -> dict[str, Any]:
    """Without what depends on the moment, or on the connector's own slot."""
    common = {name: content for name, content in headers if not name.startswith("moldau.")}
    record = {"key": json.loads(key or "null"), "value": json.loads(value or "null"), "headers": common}
    found = dict(flattened(record, ""))
    varying = [".headers.__debezium.context.runId", *(f".value.payload.ts_{unit}" for unit in ("ms", "us", "ns"))]
    if found.get(".value.payload.op") == "r":
        varying += [f".value.payload.source.{each}" for each in ("ts_ms", "ts_us", "ts_ns", "txId", "lsn", "sequence")]
    for name in [name for name in found if is_wrong_in_debezium(name, found)]:
        del found[name]
    return found | {name: type(found[name]) for name in varying if name in found}


def settings_of(variant: str) -> dict[str, str]:
    # Both read the same log, in which our connector writes watermarks.
    common = {"message.prefix.exclude.list": "moldau[.].*", "moldau.generated.columns.fetch": "false"}
    return {"topic.prefix": variant, **common, **VARIANTS[variant]}


def our_records(database: Database, variant: str) -> Topics:
    """Take the snapshot of `TABLES`, run `CHANGES`, and return the records of both."""
    with Run(database, settings_of(variant), {"replace.null.with.default": "true"}) as run:
        run.until(lambda: run.position and "moldau_snapshot" not in run.position)
        database.run(*CHANGES)
        run.drain()
    ours = defaultdict(list)
    for record in run.records:
        mark = find_mark(record.headers)
        if not (mark and mark.carrier) and "moldau.repeated" not in dict(record.headers):  # Debezium sends none
            ours[record.topic].append(fields(record.key, record.value, record.headers))
    assert len(ours) >= 9
    return ours


@pytest.mark.parametrize("variant", VARIANTS)
def test_records_equal_those_recorded_from_debezium(database: Database, variant: str) -> None:
    database.run(*TABLES)
    assert_equal_records(repeatable(our_records(database, variant)), recorded(f"postgresql-{variant}"))


@pytest.mark.prove
@pytest.mark.parametrize("variant", VARIANTS)
def test_records_equal_those_of_debezium(debezium: Debezium, database: Database, variant: str) -> None:
    database.run(*TABLES)
    start(debezium, database, variant, settings_of(variant))
    try:
        ours = our_records(database, variant)
        theirs = {
            topic: [fields(m.key(), m.value(), m.headers() or ()) for m in debezium.read(topic, len(records))]
            for topic, records in ours.items()
        }
    finally:
        debezium.request("DELETE", f"/connectors/{variant}")
    record_if_asked(f"postgresql-{variant}", repeatable(theirs))
    assert_equal_records(ours, theirs)


@pytest.mark.prove
def test_it_continues_from_the_offset_of_debezium(debezium: Debezium, database: Database) -> None:
    database.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    start(debezium, database, "handed", {})
    database.run("INSERT INTO t VALUES (2)", "INSERT INTO t VALUES (3), (4)")
    debezium.read("db.public.t", 4)
    debezium.request("PUT", "/connectors/handed/stop")
    debezium.wait(lambda: not database.run("SELECT 1 FROM pg_replication_slots WHERE active"), "its stop")
    [stored] = debezium.request("GET", "/connectors/handed/offsets")["offsets"]
    database.run("INSERT INTO t VALUES (5)")
    run = Run(database, {"slot.name": "handed"})
    run.positions.set(stored["partition"], stored["offset"])
    with run:
        assert capture.summary(run.drain()) == [("c", 5)]
