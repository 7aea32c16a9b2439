"""Random changes, migrations, kills and expiry, with readers that are added at random moments.

Capture and its readers have only their required settings. After each episode, every reader must equal the source, or
have a message that names the cause. After a user has followed that message, it must equal the source.
PROVE_READER_SEEDS sets the number of seeds, and PROVE_READER_EPISODES the length of each.
"""

from __future__ import annotations

import re
import time
from collections import Counter
from contextlib import ExitStack
from functools import partial
from itertools import count
from random import Random

import pytest
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from tests.connect.cdc.generated.databases import Database, Refused, Table
from tests.connect.cdc.generated.pipeline import Pipeline
from tests.connect.cdc.generated.readers import (
    DEFAULTS,
    READERS,
    ColumnNames,
    Iceberg,
    Reader,
    Replica,
    Scene,
    View,
    rows_of,
)
from tests.connect.cdc.generated.statements import TABLES, Statements
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.mariadb import MariaDB
from tests.support.apps.postgres_capture import SERVER_SETTINGS
from tests.support.apps.postgresql import PostgreSQL
from tests.support.brokers.in_process import InProcessBroker, UnsyncedFiles
from tests.support.scale import amount, only_in_prove, seed_range
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.external, pytest.mark.filterwarnings("ignore:.*grows without bound")]

PATIENCE_S = amount("reader_patience_s", test=120, prove=120)
SEEDS = seed_range("reader_seeds", test=1, prove=100)
EPISODES = amount("reader_episodes", test=4, prove=20)
SOURCES = {"postgresql": partial(PostgreSQL, settings=SERVER_SETTINGS), "mariadb": MariaDB}
INCIDENTS = {"nothing": 3, "worker_killed": 1, "week_passes": 1, "records_deleted": 1}
# These settings only shorten waits: for retention, and for the group of a killed worker's sink.
BROKER = {
    "log.retention.check.interval.ms": "100",
    "log.initial.task.delay.ms": "0",
    "group.min.session.timeout.ms": "1",
}
WORKER = "consumer.session.timeout.ms=2000\nconsumer.heartbeat.interval.ms=300\n"
ADVICE = re.compile(r"`moldau connector snapshot (\S+) (\S+)`")
LARGE_TEXT = re.compile(r"\w{100,}")
RETENTION = "retention has removed records"
REUSED_NAME = "raise its option columns_version"
NO_REBUILD = "`moldau streams reset"


class Run:
    def __init__(self, scene: Scene, statements: Statements, chance: Random) -> None:
        self.scene = scene
        self.statements = statements
        self.chance = chance
        self.admin = Admin(scene.rig.connection)
        self.readers: dict[str, Reader] = {}
        self.numbers = count()
        self.has_gap = False  # whether records were deleted after the user's last snapshot
        self.history: list[str] = []
        self.counts: Counter[str] = Counter()

    @property
    def table(self) -> Table:
        return self.scene.source.table(self.scene.table)

    def execute(self, kind: str, statements: list[str]) -> None:
        self.history += [LARGE_TEXT.sub("LARGE", statement)[:300] for statement in statements]
        try:
            self.scene.source.run(*statements)
        except Refused as refusal:
            if kind != "change":
                raise
            self.history.append(f"-- refused: {refusal}")
            kind = "refused"
        self.counts[kind] += 1
        for statement in statements:
            self.scene.columns.follow(statement)

    def change_rows(self) -> None:
        changes = [self.statements.change, self.statements.enlarge, self.statements.move]
        for change in self.chance.choices(changes, [5, 1, 1], k=self.chance.randrange(1, 4)):
            self.execute("change", change(self.table))

    def work(self) -> None:
        """Change rows, and perhaps migrate the table in between."""
        made = self.statements
        self.change_rows()
        migrations = [made.add_column, made.rename_column, made.drop_column, made.truncate]
        for migrate in self.chance.choices(migrations, k=self.chance.randrange(3)):
            self.execute(migrate.__name__, migrate(self.table))
            self.change_rows()
        # Only a row tells a sink of a migration.
        key = self.chance.randrange(30)
        delete = f"DELETE FROM {self.scene.table} WHERE id = {key}"
        self.execute("change", [delete, made.insert(self.table, range(key, key + 1), rows=1)])

    def await_capture(self) -> None:
        """Wait until the topics have all earlier changes. A table may still be being read again."""
        mark = f"mark {next(self.numbers)}."
        topic = f"db.{self.scene.source.schema}.marks"
        self.scene.source.run(f"INSERT INTO marks VALUES ('{mark}')")
        wait_until(
            lambda: self.admin.has_topic(topic) and mark in str(self.scene.rig.values(topic)),
            state=lambda: self.scene.pipeline.failures("capture"),
            timeout_s=PATIENCE_S,
        )

    def episode(self, incident: str, added: list[str]) -> None:
        self.history.append(f"-- episode: {incident}")
        self.counts[incident] += 1
        getattr(self, incident)()
        self.await_capture()
        for kind in added:
            self.add_reader(kind)
        self.settle()

    def nothing(self) -> None:
        self.work()

    def worker_killed(self) -> None:
        self.work()
        time.sleep(self.chance.uniform(0, 0.3))  # to meet it at different steps of its work
        self.scene.pipeline.kill()
        self.work()
        self.scene.pipeline.start()

    def week_passes(self) -> None:
        """Make the broker's default retention expire all records, including some that lakes and views have not read."""
        self.work()
        self.await_capture()
        self.set_default_retention("1")
        for _ in range(2):  # The first pass of retention may have begun before the change.
            self.scene.rig.produce(b"tick")
            wait_until(lambda: self.offsets("lines", latest=False) == self.offsets("lines", latest=True))
        self.set_default_retention("604800000")
        self.change_rows()

    def set_default_retention(self, value_ms: str) -> None:
        entry = ConfigEntry("log.retention.ms", value_ms, incremental_operation=AlterConfigOpType.SET)
        admin = AdminClient({"bootstrap.servers": self.scene.rig.connection.bootstrap})
        resource = ConfigResource("broker", "1", incremental_configs=[entry])
        admin.incremental_alter_configs([resource])[resource].result(60)

    def offsets(self, topic: str, *, latest: bool) -> dict[tuple[str, int], int]:
        return self.admin.offsets([(topic, 0)], latest=latest)

    def records_deleted(self) -> None:
        """Delete the topic's records up to its end, or up to a random offset."""
        self.work()
        self.await_capture()
        ((place, end),) = self.offsets(self.scene.topic, latest=True).items()
        offset = self.chance.choice([end, self.chance.randint(1, end)])
        self.history.append(f"-- deleted the records before offset {offset} of {end}")
        self.admin.delete_records({place: offset})
        self.has_gap = True
        if self.chance.random() < 0.7:
            self.change_rows()

    def add_reader(self, kind: str) -> None:
        """Add a reader, which replaces the earlier one of its kind."""
        if (earlier := self.readers.pop(kind, None)) is not None:
            earlier.close()
        if isinstance(earlier, Replica):
            earlier.remove()
        self.readers[kind] = READERS[kind](self.scene, f"{kind}_{next(self.numbers)}")
        self.history.append(f"-- added {self.readers[kind].name}")
        self.counts[kind] += 1

    def close_readers(self) -> None:
        for reader in self.readers.values():
            reader.close()

    def cause(self, reader: Reader) -> str | None:
        """Return the cause for which a reader may differ from the source, if it has one."""
        if self.has_gap and RETENTION in reader.message:
            return "stops"
        if REUSED_NAME in reader.message:
            return "reused_names"
        if self.counts["records_deleted"] and NO_REBUILD in reader.message:
            return "rejected_rebuilds"
        # A lake stores changes, so it continues after a gap. The user who has deleted the records must repair it.
        return "lake_gaps" if isinstance(reader, Iceberg) and self.has_gap else None

    def await_equal(self, reader: Reader) -> str | None:
        """Wait until a reader equals the source, or differs with a cause. Return that cause."""
        scene = self.scene
        expected = rows_of(scene.source, scene.table, scene.table, scene.source)
        expected.sort(key=lambda row: row["id"])
        difference = None

        def has_settled() -> bool:
            nonlocal difference
            difference = reader.difference(expected)
            return difference is None or self.cause(reader) is not None

        wait_until(has_settled, "a reader equals the source", state=lambda: reader.message, timeout_s=PATIENCE_S)
        return difference and self.cause(reader)

    def needs_snapshot(self, kind: str) -> bool:
        """Wait until a reader equals the source or needs a snapshot. Follow any other advice on the way."""
        reader = self.readers[kind]
        if (cause := self.await_equal(reader)) is None:
            return False
        self.history.append(f"-- {cause} in {reader.name}: {reader.message[-300:]}")
        self.counts[cause] += 1
        if cause == "reused_names" and isinstance(reader, View):
            assert self.counts[cause] <= self.scene.columns.reuses, reader.message
            reader.take_current_columns()
        elif cause == "rejected_rebuilds":
            self.add_reader(kind)  # like a reset, this starts without state
        else:
            return True
        return self.needs_snapshot(kind)

    def settle(self) -> None:
        """Compare all readers before any snapshot, because that would hide the faults of the others."""
        kinds = list(self.readers)
        if not (messages := [self.readers[kind].message for kind in kinds if self.needs_snapshot(kind)]):
            return
        named = [ADVICE.search(message).groups() for message in messages if RETENTION in message]
        names = named[0] if named else ("capture", self.scene.table)
        self.scene.pipeline.command("snapshot", *names)
        self.history.append(f"-- moldau connector snapshot {' '.join(names)}")
        self.counts["snapshots"] += 1
        self.has_gap = False
        for kind in kinds:
            self.readers[kind].message = ""
            assert not self.needs_snapshot(kind), self.readers[kind].message


def capture_settings(source: Database) -> dict[str, str]:
    settings = {"database.hostname": "127.0.0.1", "database.port": str(source.server.port), "topic.prefix": "db"}
    if not source.is_postgresql:
        return settings | {"connector.class": "MySqlConnector", "database.user": "root"}
    return settings | {
        "connector.class": "PostgresConnector",
        "database.user": "postgres",
        "database.dbname": "postgres",
    }


def plan(chance: Random) -> list[tuple[str, list[str]]]:
    """Return the episodes, each with the readers that are added in it. Every incident and reader occurs."""
    incidents = [*INCIDENTS, *chance.choices(list(INCIDENTS), INCIDENTS.values(), k=EPISODES - len(INCIDENTS))]
    chance.shuffle(incidents)
    added: list[list[str]] = [[] for _ in incidents]
    for kind in READERS:
        for episode in {chance.randrange(3), *chance.sample(range(EPISODES), EPISODES // 5)}:
            added[episode].append(kind)
    added[incidents.index("records_deleted")].append(chance.choice(["replica", "view"]))
    return [(incident, list(dict.fromkeys(kinds))) for incident, kinds in zip(incidents, added, strict=True)]


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("kind", ["mariadb", *only_in_prove("postgresql")])  # the test of copies has the other
def test_replicas_lakes_and_views_equal_the_source(kind, seed, tmp_path, monkeypatch, result):
    monkeypatch.setenv("MOLDAU_DEFAULTS", DEFAULTS)
    chance = Random(f"{kind} {seed}")
    with ExitStack() as stack:
        source = Database(SOURCES[kind]())
        stack.callback(source.server.stop)
        target = Database(MariaDB() if seed % 2 else PostgreSQL())
        stack.callback(target.server.stop)
        broker = stack.enter_context(InProcessBroker(tmp_path / "broker", BROKER, files=UnsyncedFiles()))
        bootstrap = f"127.0.0.1:{broker.port}"
        pipeline = Pipeline(tmp_path, bootstrap, {"capture": capture_settings(source)}, WORKER)
        stack.callback(pipeline.kill)

        statements = Statements(source, chance)
        name = chance.choice(TABLES)
        source.run(*statements.tables(), f"ALTER TABLE {name} ADD COLUMN body text")
        source.run("CREATE TABLE marks (mark varchar(20) PRIMARY KEY)")
        columns = ColumnNames([column.name for column in source.table(name).columns])
        rig = ConnectRig(tmp_path, Connection.build(bootstrap, ""))
        run = Run(Scene(source, target, name, columns, pipeline, rig, tmp_path), statements, chance)
        stack.callback(run.close_readers)
        stack.callback(lambda: print(*run.history, "-- log", pipeline.log.read_text()[-6000:], sep="\n"))
        run.history.append(f"-- {run.table}")
        run.execute("change", [statements.insert(run.table, rows=20), *statements.enlarge(run.table)])
        pipeline.start()
        run.await_capture()
        for incident, added in plan(chance):
            run.episode(incident, added)
    # Refusing everything must not pass. After each deletion, a replica and a view may each stop once.
    assert run.counts["stops"] <= 2 * run.counts["records_deleted"]
    assert run.counts["refused"] < run.counts["change"]
    result(**run.counts)
