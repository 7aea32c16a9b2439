"""For the same changes, our records equal those of Debezium, live or recorded, and we continue from its offsets."""

from __future__ import annotations

import json
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import pytest

from tests.connect.cdc.mysql import every_type
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture, settings_for
from tests.connect.converters.captured import converters, encoded
from tests.support.apps.debezium import Debezium
from tests.support.apps.debezium_recordings import assert_equal_records, record_if_asked, recorded, repeatable
from tests.support.apps.mysql import MySQL
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port

pytestmark = [pytest.mark.external, pytest.mark.timeout(900)]

VARIANTS = {
    "default": {"provide.transaction.metadata": "true"},
    "other": {
        "decimal.handling.mode": "string",
        "binary.handling.mode": "hex",
        "bigint.unsigned.handling.mode": "precise",
        "time.precision.mode": "connect",
        "column.exclude.list": r".*\.c_time\d?",  # Kafka Connect's Time holds only times of day
    },
}
ITEMS = "CREATE TABLE items (id INT PRIMARY KEY)"
REPLACES_NULLS = {"value.converter.replace.null.with.default": "true"}  # Kafka Connect's default
CHANGES = [
    "UPDATE every_type SET c_int = 9 WHERE id = 11",
    "UPDATE every_type SET id = 20 WHERE id = 12",
    "DELETE FROM every_type WHERE id = 13",
    "TRUNCATE every_type",
]


@pytest.fixture(scope="module")
def debezium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Debezium]:
    directory = tmp_path_factory.mktemp("debezium")
    with MoldauBroker(directory) as broker, Debezium(directory, broker.bootstrap, ["mysql", "mariadb"]) as worker:
        yield worker


def config(capture: MySqlCapture, debezium: Debezium, prefix: str, server_id: int) -> dict[str, str]:
    is_mysql = isinstance(capture.server, MySQL)
    name = "mysql.MySqlConnector" if is_mysql else "mariadb.MariaDbConnector"
    return {
        **settings_for(capture.server),
        "connector.class": f"io.debezium.connector.{name}",
        "database.ssl.mode": "preferred" if is_mysql else "disable",
        "database.server.id": str(server_id),
        "topic.prefix": prefix,
        "skipped.operations": "none",
        "schema.history.internal.kafka.topic": f"history-{prefix}",
        "schema.history.internal.kafka.bootstrap.servers": debezium.bootstrap,
    }


def run_once(directory: Path, bootstrap: str, connectors: list[dict[str, Any]]) -> None:
    (directory / "connectors.json").write_text(json.dumps(connectors))
    converter = "org.apache.kafka.connect.json.JsonConverter"
    worker = f"listeners=http://127.0.0.1:{free_port()}\nkey.converter={converter}\nvalue.converter={converter}\n"
    worker += "value.converter.replace.null.with.default=true\n"  # Kafka Connect's default
    (directory / "worker.properties").write_text(worker)
    files = [str(directory / "connectors.json"), str(directory / "worker.properties")]
    command = [sys.executable, "-m", "moldau", "connect", "run", *files, "-b", bootstrap, "--once"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=600)
    assert done.returncode == 0, done.stdout + done.stderr


def fields(prefix: str, key: bytes | None, value: bytes | None, headers: Sequence[tuple[str, Any]]) -> dict[str, Any]:
    """Return a record by the paths of its fields, without the prefix and what depends on the time of reading."""
    record = {
        side: json.loads((content or b"null").decode().replace(prefix, "PREFIX"))
        for side, content in (("key", key), ("value", value))
    }
    record["headers"] = {
        name: content.replace(prefix.encode(), b"PREFIX")
        for name, content in headers
        if name != "__debezium.context.runId" and not name.startswith("moldau.")  # ours are additions
    }
    if value is not None:
        payload = record["value"]["payload"]
        times = dict.fromkeys(("ts_ms", "ts_us", "ts_ns"))
        payload |= times
        if "source" in payload:
            payload["source"] |= {"version": None, **(times if payload["op"] in "rt" else {})}
    return dict(_paths("", record))


def read(debezium: Debezium, prefix: str, variant: str) -> dict[str, list[dict[str, Any]]]:
    counts = {"shop.every_type": 15} | ({"transaction": 8} if variant == "default" else {})
    return {
        topic: [
            fields(prefix, m.key(), m.value(), m.headers() or ()) for m in debezium.read(f"{prefix}.{topic}", count)
        ]
        for topic, count in counts.items()
    }


def columns_of(capture: MySqlCapture) -> Any:
    return every_type.of_mysql(capture.server.version) if isinstance(capture.server, MySQL) else every_type.MARIADB


def recording_of(capture: MySqlCapture, variant: str) -> str:
    return f"mysql-{capture.server.version}-{variant}" if isinstance(capture.server, MySQL) else f"mariadb-{variant}"


def _paths(path: str, value: Any) -> Iterator[tuple[str, Any]]:
    if isinstance(value, dict):
        for name, each in value.items():
            yield from _paths(f"{path}/{name}", each)
    elif path.endswith("/fields"):
        yield path, [each["field"] for each in value]
        for each in value:
            yield from _paths(f"{path}/{each['field']}", each)
    else:
        yield path, value


@pytest.mark.prove
def test_the_records_are_debeziums(capture: MySqlCapture, debezium: Debezium, tmp_path: Path) -> None:
    kind = type(capture.server).__name__
    columns = columns_of(capture)
    capture.sql(every_type.create(columns), *every_type.inserts(columns, 1))
    ours = []
    for number, (variant, more) in enumerate(VARIANTS.items()):
        theirs = f"theirs{kind}{variant}"
        debezium.create(theirs, config(capture, debezium, theirs, 100 + number) | more)
        name = f"moldau{kind}{variant}"
        ours.append({"name": name, "config": config(capture, debezium, name, 200 + number) | more})
    run_once(tmp_path, debezium.bootstrap, ours)
    for variant in VARIANTS:
        debezium.read(f"theirs{kind}{variant}.shop.every_type", 4)
    capture.sql(*every_type.inserts(columns, 11), *CHANGES)
    run_once(tmp_path, debezium.bootstrap, ours)
    theirs = {variant: read(debezium, f"theirs{kind}{variant}", variant) for variant in VARIANTS}
    for variant in VARIANTS:
        debezium.request("DELETE", f"/connectors/theirs{kind}{variant}")
    for variant in VARIANTS:
        record_if_asked(recording_of(capture, variant), repeatable(theirs[variant]))
        assert_equal_records(read(debezium, f"moldau{kind}{variant}", variant), theirs[variant])


@pytest.mark.parametrize("variant", VARIANTS)
def test_the_records_equal_those_recorded_from_debezium(capture: MySqlCapture, variant: str) -> None:
    if isinstance(capture.server, MySQL) and capture.server.version != "9":
        pytest.skip("only MySQL 9 is recorded")
    columns = columns_of(capture)
    prefix = "ourprefix"
    capture.settings |= {"skipped.operations": "none", "topic.prefix": prefix, **VARIANTS[variant]}
    capture.sql(every_type.create(columns), *every_type.inserts(columns, 1))
    capture.run()
    capture.sql(*every_type.inserts(columns, 11), *CHANGES)
    capture.run()
    ours = defaultdict(list)
    for record in encoded(capture.records, converters("JsonConverter") | REPLACES_NULLS):
        ours[record.topic.partition(".")[2]].append(fields(prefix, record.key, record.value, record.headers))
    assert_equal_records(repeatable(ours), recorded(recording_of(capture, variant)))


def write_transaction(capture: MySqlCapture) -> dict[str, Any]:
    """Insert the rows 1 to 4, and return the offset that Debezium stores after the last one."""
    ((gtids,),) = capture.sql(
        "SELECT @@gtid_executed" if isinstance(capture.server, MySQL) else "SELECT @@gtid_binlog_pos"
    )
    capture.sql("BEGIN", "INSERT INTO items VALUES (1)", "INSERT INTO items VALUES (2), (3), (4)", "COMMIT")
    file = capture.sql("SHOW BINARY LOGS")[-1][0]
    begin = max(pos for _, pos, *_, text in capture.sql(f"SHOW BINLOG EVENTS IN '{file}'") if text.startswith("BEGIN"))
    return {"ts_sec": ANY, "file": file, "pos": begin, "gtids": gtids, "row": 3, "server_id": 1, "event": 4}


@pytest.mark.parametrize("by_file", ["false", "true"])
def test_it_takes_over_debeziums_offset(capture: MySqlCapture, by_file: str) -> None:
    capture.sql("FLUSH BINARY LOGS", ITEMS, "INSERT INTO items VALUES (0)")
    stored = write_transaction(capture) | {"ts_sec": 1798684178}
    capture.sql("INSERT INTO items VALUES (5)")
    capture.settings["gtid.ignore.on.recovery"] = by_file
    for row, rest in ((3, [5]), (1, [3, 4, 5])):
        capture.position = stored | {"row": row}
        assert [item["id"] for _, item in capture.run()] == rest, stored


@pytest.mark.prove
def test_debezium_stores_the_offset_that_is_taken_over(capture: MySqlCapture, debezium: Debezium) -> None:
    name = f"before{type(capture.server).__name__}"
    capture.sql("FLUSH BINARY LOGS", ITEMS, "INSERT INTO items VALUES (0)")
    debezium.create(name, config(capture, debezium, name, 300))
    debezium.read(f"{name}.shop.items", 1)
    expected = write_transaction(capture)

    def offset() -> Any:
        return next((each["offset"] for each in debezium.request("GET", f"/connectors/{name}/offsets")["offsets"]), {})

    debezium.wait(lambda: offset().get("row") == 3, "the offset of the last row")
    stored = offset()
    debezium.request("DELETE", f"/connectors/{name}")
    assert stored == expected
