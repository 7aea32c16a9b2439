"""`moldau connector snapshot` with real databases, on a single worker and in a cluster."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.connect_rest import SnapshotPhase, SnapshotStatus
from moldau.connect.cdc.requested_snapshots import stored_requests
from moldau.connect.runtime.api.rest import RestApi
from moldau.serialization.changes.snapshot_marks import find_mark
from moldau.worker.rest_server import RestServer
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture
from tests.connect.cluster.test_herder import member
from tests.support.apps.connect_cluster import ConnectApi
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.postgres_capture import CONNECTOR_CLASS
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

ROWS = 3000


@contextmanager
def single_worker(rig: ConnectRig) -> Iterator[ConnectApi]:
    with rig.worker() as worker:
        listener = RestServer("127.0.0.1", 0, RestApi(worker, lambda: "here").routes())
        listener.start()
        try:
            yield ConnectApi(listener.address)
        finally:
            listener.close()


def test_the_command_reads_tables_again(capture: Any, rig: ConnectRig, capsys: pytest.CaptureFixture[str]) -> None:
    """MariaDB's connector runs on a single worker. PostgreSQL's runs in a cluster, and the other worker is asked."""
    connector, _, sql = capture
    is_mariadb = isinstance(connector, MySqlCapture)
    schema = "shop" if is_mariadb else "public"
    sql("CREATE TABLE t (id int PRIMARY KEY)", "CREATE TABLE bag (n int)", "CREATE TABLE blank (id int PRIMARY KEY)")
    sql("INSERT INTO t VALUES (1), (2), (3)", "INSERT INTO bag VALUES (7), (7)")
    if not is_mariadb:
        sql("ALTER TABLE bag REPLICA IDENTITY FULL")
    kind = "io.debezium.connector.mariadb.MariaDbConnector" if is_mariadb else CONNECTOR_CLASS
    config = {"name": "shop", "connector.class": kind, **connector.settings, "snapshot.mode": "no_data"}
    config |= {"key.converter": "JsonConverter", "value.converter": "JsonConverter"}
    config |= {"value.converter.schemas.enable": "false"}
    with ExitStack() as stack:
        starts = [single_worker(rig)] if is_mariadb else [member(rig.connection), member(rig.connection)]
        workers = [stack.enter_context(start) for start in starts]
        workers[0].put(config)
        workers[0].await_states("shop", "RUNNING", "RUNNING")
        api = min(workers, key=lambda worker: worker.address in worker.running_on())

        def snapshot(name: str, table: str, *options: str) -> tuple[int, str]:
            capsys.readouterr()
            code = run(["connector", "snapshot", name, table, *options, "--connect", f"http://{api.address}"])
            return code, capsys.readouterr().err.splitlines()[-1]

        assert snapshot("shop", f"{schema}.t") == (0, f"shop has read {schema}.t again: 3 rows")
        assert [json.loads(value or "")["after"]["id"] for value in rig.values(f"db.{schema}.t")] == [1, 2, 3]
        assert snapshot("shop", "bag") == (0, f"shop has read {schema}.bag again: 2 rows")
        assert [json.loads(value or "")["op"] for value in rig.values(f"db.{schema}.bag")] == ["t", "r", "r"]
        assert snapshot("shop", f"db.{schema}.blank") == (0, f"shop has read {schema}.blank again: 0 rows")
        code, said = snapshot("shop", "absent")
        assert (code, f"The captured tables are: {schema}.bag, " in said) == (Exit.ERROR, True)

        api("POST", "/connectors/shop/restart?includeTasks=true")
        api.await_states("shop", "RUNNING", "RUNNING")
        assert snapshot("shop", "blank", "--blocking")[0] == 0
        assert api("GET", "/connectors/shop/snapshots")[1]["snapshots"][-1]["blocking"] is True
        assert len(rig.values(f"db.{schema}.t")) == 3, "a restart repeats no request"

        api("PUT", "/connectors/shop/pause")
        assert snapshot("shop", "t") == (Exit.ERROR, "error: shop is paused. Run `moldau connector resume shop` first")
        assert snapshot("absent", "t")[0] == Exit.NOT_FOUND
        assert api("POST", "/connectors/shop/snapshots", {"table": 1})[0] == 400
        api.put(rig.source())
        code, said = snapshot("lines", "t")
        assert (code, "does not capture a database" in said) == (Exit.USAGE, True)
        api.put({**config, "name": "broken", "database.user": "nobody"})
        wait_until(
            lambda: "broken has failed" in api("POST", "/connectors/broken/snapshots", {"table": "t"})[1]["message"]
        )


@pytest.mark.parametrize(("key", "blocking"), [("PRIMARY KEY", False), ("PRIMARY KEY", True), ("", False)])
def test_a_snapshot_is_completed_after_a_crash(
    capture: Any, monkeypatch: pytest.MonkeyPatch, key: str, blocking: bool
) -> None:
    # A small table without a key would be read in one batch.
    monkeypatch.setattr("moldau.connect.cdc.postgresql.snapshot._SMALL_TABLE_BYTES", 0)
    connector, catch_up, sql = capture
    ids = list(range(ROWS))
    sql(f"CREATE TABLE t (id int {key})", f"INSERT INTO t VALUES {', '.join(map('({})'.format, ids))}")
    connector.settings |= {"snapshot.mode": "no_data", "max.batch.size": "100", "snapshot.fetch.size": "100"}
    if is_mariadb := isinstance(connector, MySqlCapture):
        running, until = connector.running(), connector.poll_until
    else:
        sql("ALTER TABLE t REPLICA IDENTITY FULL")
        running, until = connector, connector.until
    with running:
        connector.source.snapshot_inbox["first"] = SnapshotStatus("first", "t", SnapshotPhase.REQUESTED, blocking)
        until(lambda: any(request.rows for request in stored_requests(connector.position)))
    assert stored_requests(connector.position)[0].state == "reading"
    catch_up()
    [request] = stored_requests(connector.position)
    assert (request.state, request.rows) == ("finished", ROWS)
    rows = [record for record in connector.records if record.topic == f"db.{'shop' if is_mariadb else 'public'}.t"]
    assert sorted(record.value["after"]["id"] for record in rows[-ROWS:]) == ids
    assert (rows[-1].value["source"]["snapshot"] == "incremental") == (bool(key) and not blocking)
    if key:
        mark = find_mark(rows[-1].headers)
        assert mark is not None
        assert (mark.state, mark.rows) == ("last", ROWS)
    else:
        assert rows[-ROWS - 1].value["op"] == "t"
