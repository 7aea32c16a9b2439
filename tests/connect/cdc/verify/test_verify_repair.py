"""The command that `connect verify` prints makes the connector read the table again."""

from __future__ import annotations

import shlex

import pytest

from moldau.cli.main import run
from tests.connect.cdc.verify.database_pair import Pair
from tests.connect.cdc.verify.test_snapshot_command import single_worker
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.postgres_capture import CONNECTOR_CLASS, Database

pytestmark = pytest.mark.external


@pytest.fixture
def damaged(pair: Pair) -> Pair:
    for side in (pair.source, pair.target):
        side("""CREATE TABLE "it's" (id int PRIMARY KEY)""")
    pair.source("""INSERT INTO "it's" VALUES (1)""")
    return pair


def test_the_printed_command_reads_the_table_again(
    damaged: Pair, rig: ConnectRig, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["connect", "verify", *damaged.files(), "--wait", "0"]) == 1
    [command] = [shlex.split(line) for line in capsys.readouterr().err.splitlines() if line.startswith("  ")]
    database = damaged.source.execute.__self__
    assert isinstance(database, Database)
    capture = {"name": "capture", "connector.class": CONNECTOR_CLASS, **database.settings, "snapshot.mode": "no_data"}
    capture |= {"key.converter": "JsonConverter", "value.converter": "JsonConverter"}
    with single_worker(rig) as api:
        api.put(capture)
        api.await_states("capture", "RUNNING", "RUNNING")
        assert run([*command[1:], "--connect", f"http://{api.address}"]) == 0
    assert len(rig.values("db.public.it_s")) == 1


def test_a_connector_that_does_not_stream_needs_a_reset(damaged: Pair, capsys: pytest.CaptureFixture[str]) -> None:
    damaged.capture["snapshot.mode"] = "initial_only"
    assert run(["connect", "verify", *damaged.files(), "--wait", "0"]) == 1
    assert "Reset its offsets" in capsys.readouterr().err
