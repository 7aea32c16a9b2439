"""Random changes, migrations, restores and kills, with real servers. The source itself is the independent answer.

After each episode the copy must become equal to the source, if necessary after a user has done what an error says.
Episodes are short, because reading a table again would hide an earlier fault. PROVE_COPY_SEEDS sets the number of
seeds, and PROVE_COPY_EPISODES the length of each.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from random import Random

import pytest

from tests.connect.cdc.generated.databases import Database, Refused
from tests.connect.cdc.generated.pipeline import Pipeline, capture_settings, converter_settings, sink_settings
from tests.connect.cdc.generated.statements import TABLES, Statements
from tests.support.apps.mariadb import MariaDB
from tests.support.apps.mysql import MySQL
from tests.support.apps.postgres_capture import SERVER_SETTINGS
from tests.support.apps.postgresql import PostgreSQL
from tests.support.brokers.in_process import InProcessBroker
from tests.support.scale import amount, seed_range
from tests.support.waiting import wait_until

pytestmark = pytest.mark.prove  # test_readers_equal_source.py is shorter, and each kind of episode has its own tests

PATIENCE_S = amount("copy_patience_s", test=120, prove=120)
SEEDS = seed_range("copy_seeds", test=1, prove=100)
EPISODES = amount("copy_episodes", test=10, prove=30)
SOURCES = {
    "postgresql": partial(PostgreSQL, settings=SERVER_SETTINGS),
    "mariadb": MariaDB,
    "postgresql-18": partial(PostgreSQL, settings=SERVER_SETTINGS, version=18),
    "mysql-8.4": partial(MySQL, version="8.4"),
}
# What happens to the pipeline around an episode's migrations, and how often.
INCIDENTS = {
    "nothing": 6,
    "capture_stopped": 4,
    "sink_stopped": 2,
    "worker_killed": 1,
    "server_killed": 1,
    "restore": 2,
    "partitions_added": 1,
}


class Run:
    def __init__(self, source: Database, target: Database, pipeline: Pipeline, chance: Random) -> None:
        self.source = source
        self.target = target
        self.pipeline = pipeline
        self.chance = chance
        self.statements = Statements(source, chance)
        self.history: list[str] = []
        self.counts: Counter[str] = Counter()

    def begin(self) -> None:
        self.execute("tables", self.statements.tables())
        for name in TABLES:
            self.execute("change", [self.statements.insert(self.source.table(name), rows=20)])
        self.pipeline.start()
        self.settle()

    def execute(self, kind: str, statements: list[str]) -> None:
        self.history += [statement[:300] for statement in statements]
        try:
            self.source.run(*statements)
            self.counts[kind] += 1
        except Refused as refusal:
            self.history.append(f"-- refused: {refusal}")
            self.counts["refused"] += 1

    def change_rows(self) -> None:
        for name in self.chance.choices(TABLES, k=self.chance.randrange(4)):
            self.execute("change", self.statements.change(self.source.table(name)))

    def migrate(self) -> None:
        for _ in range(self.chance.randrange(1, 4)):
            self.change_rows()
            self.execute(*self.statements.migration())
        self.change_rows()

    def episode(self, incident: str) -> None:
        self.history.append(f"-- episode: {incident}")
        self.counts[incident] += 1
        getattr(self, incident)()
        for _ in range(self.chance.randrange(4)):  # while tables are being read again
            time.sleep(self.chance.uniform(0, 0.1))
            self.change_rows()
        self.settle()

    def nothing(self) -> None:
        self.migrate()

    def capture_stopped(self) -> None:
        self.pipeline.request("PUT", "/capture/stop")
        self.migrate()
        self.pipeline.request("PUT", "/capture/resume")

    def sink_stopped(self) -> None:
        self.pipeline.request("PUT", "/sink/stop")
        self.migrate()
        self.migrate()
        self.pipeline.request("PUT", "/sink/resume")

    def partitions_added(self) -> None:
        """The sink gets a row's older and newer records at once, from two partitions."""
        table = self.source.table(self.chance.choice(TABLES))
        self.pipeline.request("PUT", "/sink/stop")
        self.execute("change", [self.statements.insert(table, rows=20)])
        time.sleep(0.5)
        self.pipeline.add_partition(f"db.{self.source.schema}.{table.name}")
        if self.chance.random() < 0.7:  # a running producer may use the former number for minutes
            self.pipeline.request("PUT", "/capture/stop")
            self.pipeline.request("PUT", "/capture/resume")
        self.execute("change", [f"DELETE FROM {table.name}", self.statements.insert(table, rows=10)])
        time.sleep(1)
        self.pipeline.request("PUT", "/sink/resume")

    def worker_killed(self) -> None:
        self.migrate()
        time.sleep(self.chance.uniform(0, 0.3))  # to meet it at different steps of its work
        self.pipeline.kill()
        self.change_rows()
        self.pipeline.start()

    def server_killed(self) -> None:
        self.migrate()
        self.source.server.kill()
        self.source.server.start()
        self.change_rows()

    def restore(self) -> None:
        """The server goes back in time. Its new log may have grown past the offset before capture sees it."""
        backup = self.source.server.back_up()
        self.chance.choice([self.change_rows, self.migrate])()
        self.execute("change", [f"DELETE FROM {self.chance.choice(TABLES)}"])
        self.settle()
        is_stopped = self.chance.random() < 0.5
        self.history.append(f"-- restored while capture is {'stopped' if is_stopped else 'running'}")
        if is_stopped:
            self.pipeline.request("PUT", "/capture/stop")
        self.source.server.restore(backup)
        for _ in range(self.chance.choice([1, 20])):
            self.change_rows()
        if is_stopped:
            self.pipeline.request("PUT", "/capture/resume")

    def difference(self) -> str | None:
        for table in map(self.source.table, TABLES):
            rows = self.source.rows(table)
            try:
                copied = self.target.rows(table)
            except Refused as refusal:
                # Only a row tells the sink of a new column.
                if rows or self.target.run(f"SELECT 1 FROM {table.name} LIMIT 1"):
                    return f"{table.name}: {refusal}"
                continue
            if rows != copied:
                missing, extra = (
                    [row for row in one if row not in other] for one, other in [(rows, copied), (copied, rows)]
                )
                return f"{table}: only in the source {str(missing)[:600]}, only in the copy {str(extra)[:600]}"
        return None

    def settle(self) -> None:
        difference: str | None = "the copy has no tables"

        def is_equal() -> bool:
            nonlocal difference
            with suppress(Refused):  # the sink has not created the table yet
                difference = self.difference()
            if difference is not None and (message := self.pipeline.follow_advice(self.source, self.chance)):
                self.history.append(f"-- stopped: {message}")
                self.counts["stops"] += 1
            return difference is None

        def state() -> str:
            return f"{difference}\nfailed tasks: {[self.pipeline.failures(name) for name in self.pipeline.settings]}"

        wait_until(is_equal, "the copy equals the source", state=state, timeout_s=PATIENCE_S)
        self.statements.rekeyed.clear()


@pytest.fixture(scope="module")
def target_servers() -> Iterator[list[PostgreSQL | MariaDB]]:
    with ExitStack() as stack:
        servers = [PostgreSQL(), MariaDB()]
        for server in servers:
            stack.callback(server.stop)
        yield servers


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("kind", ["postgresql", "mariadb", "postgresql-18", "mysql-8.4"])
def test_the_copy_equals_the_source(kind, seed, registry, target_servers, tmp_path, result):
    chance = Random(f"{kind} {seed}")
    with ExitStack() as stack:
        source = Database(SOURCES[kind]())
        target = Database(chance.choice(target_servers))
        stack.callback(source.server.stop)
        target.server.emptied()
        converters = converter_settings(registry, chance)
        settings = {
            "capture": capture_settings(source, chance) | converters,
            "sink": sink_settings(source, target, chance) | converters,
        }
        broker = stack.enter_context(InProcessBroker(tmp_path / "broker"))
        pipeline = Pipeline(tmp_path, f"127.0.0.1:{broker.port}", settings)
        stack.callback(pipeline.kill)
        run = Run(source, target, pipeline, chance)
        stack.callback(lambda: print(settings, *run.history, "-- log", pipeline.log.read_text()[-6000:], sep="\n"))
        run.begin()
        incidents = [*INCIDENTS, *chance.choices(list(INCIDENTS), INCIDENTS.values(), k=EPISODES - len(INCIDENTS))]
        for incident in chance.sample(incidents, len(incidents)):
            run.episode(incident)
        pipeline.finish()
        assert run.difference() is None
    # A pipeline that refuses everything must not pass: only a restore needs a user.
    assert run.counts["stops"] <= run.counts["restore"]
    assert run.counts["refused"] < run.counts["change"]
    result(**run.counts)
