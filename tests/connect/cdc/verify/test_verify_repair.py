"""The steps that `connect verify` prints make the connector read the table again, whatever signals it has."""

from __future__ import annotations

import shlex

import pytest

from moldau.cli.main import run
from moldau.client.config import Connection
from tests.connect.cdc.verify.database_pair import Pair
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.postgres_capture import CONNECTOR_CLASS, Database
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external


@pytest.fixture
def damaged(pair: Pair) -> Pair:
    for side in (pair.source, pair.target):
        side("""CREATE TABLE "it's" (id int PRIMARY KEY)""")
    pair.source("""INSERT INTO "it's" VALUES (1)""")
    return pair


def steps(pair: Pair, capsys: pytest.CaptureFixture[str], *options: str) -> list[str]:
    assert run(["connect", "verify", *pair.files(), "--wait", "0", *options]) == 1
    return [line.strip() for line in capsys.readouterr().err.splitlines() if line.startswith("  ")]


def test_a_job_without_signals_is_repaired_by_the_printed_steps(
    damaged: Pair,
    rig: ConnectRig,
    connection: Connection,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    worker = damaged.directory / "worker.properties"
    worker.write_text(f"bootstrap.servers={connection.bootstrap}\n")
    *settings, create, send = steps(damaged, capsys, "--worker", str(worker))
    _, _, signal, _, _, *produce = shlex.split(send)
    (piped := damaged.directory / "stdin").write_text(f"{signal}\n")
    with piped.open() as stdin:
        monkeypatch.setattr("sys.stdin", stdin)
        assert (run(shlex.split(create)[1:]), run(produce)) == (0, 0)
    added = dict(setting.split("=") for setting in settings)
    database = damaged.source.execute.__self__
    assert isinstance(database, Database)
    assert "HOST:PORT" not in "".join(steps(damaged, capsys))
    capture = {"name": "capture", "connector.class": CONNECTOR_CLASS, **database.settings, **added}
    capture |= {"snapshot.mode": "no_data", "signal.poll.interval.ms": "1"}
    capture |= {"key.converter": "JsonConverter", "value.converter": "JsonConverter"}
    with rig.worker() as running:
        running.create(capture)
        wait_until(
            lambda: any("db.public.it_s" in task.topics for _, task in running.local_tasks()), "the row is read again"
        )


def test_the_signal_table_is_used_only_if_it_exists_and_is_read(
    damaged: Pair, capsys: pytest.CaptureFixture[str]
) -> None:
    damaged.capture |= {"signal.data.collection": "other.Signals"}
    assert steps(damaged, capsys)[0] == "signal.enabled.channels=source,kafka"
    damaged.source("DROP SCHEMA IF EXISTS other CASCADE; CREATE SCHEMA other")
    damaged.source('CREATE TABLE other."Signals" (id text PRIMARY KEY, type text, data text)')
    damaged.source(*steps(damaged, capsys))
    assert damaged.source.execute('SELECT type, data::jsonb FROM other."Signals"') == [
        ("execute-snapshot", {"data-collections": ["public.it\\'s"]})
    ]
    damaged.capture |= {"signal.enabled.channels": "kafka", "signal.kafka.bootstrap.servers": "127.0.0.1:1"}
    assert steps(damaged, capsys)[0] == "moldau topic create db-signal -b 127.0.0.1:1 --if-not-exists"
    damaged.source("DROP SCHEMA other CASCADE")


def test_a_connector_that_does_not_stream_needs_a_reset(damaged: Pair, capsys: pytest.CaptureFixture[str]) -> None:
    damaged.capture["snapshot.mode"] = "initial_only"
    assert run(["connect", "verify", *damaged.files(), "--wait", "0"]) == 1
    assert "Reset its offsets" in capsys.readouterr().err
