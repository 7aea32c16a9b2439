"""Which connectors get the event trigger, and how the database's owner restores a dump that has it."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.apps.postgres_capture import Database, Run
from tests.support.apps.postgresql import PostgreSQL

pytestmark = pytest.mark.external

SETTING = "moldau.event.trigger.enabled"
MANUAL = Path(__file__).parents[4] / "docs/reference/connectors/capture-postgresql.md"


@pytest.fixture
def source(logical_server: PostgreSQL) -> Iterator[Database]:
    database = Database(logical_server)
    database.run("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    yield database
    database.run("DROP DATABASE IF EXISTS restored", "DROP TABLE t", "DROP ROLE IF EXISTS shop_owner")
    database.connection.close()


def has_trigger(source: Database) -> bool:
    return bool(source.run("SELECT evtname FROM pg_event_trigger"))


def upgraded(source: Database) -> Run:
    """Return a connector with the trigger and the offset that release 0.5 leaves."""
    run = Run(source)
    run.catch_up()
    position = dict(run.position)
    assert position.pop("moldau_trigger") is True
    run.positions.set(run.source.partition, position)
    return run


def test_a_connector_that_never_had_the_trigger_gets_it_only_from_the_setting(source, caplog):
    run = upgraded(source)
    source.run("DROP SCHEMA moldau_capture CASCADE", "INSERT INTO t VALUES (2)")
    run.catch_up()
    run.catch_up({"moldau.replica.identity.full.enabled": "true"})
    assert not has_trigger(source)
    assert f"set {SETTING}=true" in caplog.text
    run.catch_up({SETTING: "true"})
    assert has_trigger(source)


def test_a_connector_that_has_the_trigger_keeps_it_until_the_setting_removes_it(source):
    run = upgraded(source)
    source.run("INSERT INTO t VALUES (2)")
    run.catch_up()
    assert has_trigger(source)
    source.run("DROP SCHEMA moldau_capture CASCADE")
    run.catch_up()
    assert has_trigger(source)
    run.catch_up({SETTING: "false"})
    assert not has_trigger(source)


def test_an_owner_restores_a_dump_with_the_commands_of_the_log_and_the_manual(source, caplog, tmp_path):
    source.run("CREATE ROLE shop_owner LOGIN", "ALTER TABLE t OWNER TO shop_owner")
    source.run("ALTER SCHEMA public OWNER TO shop_owner", "CREATE DATABASE restored OWNER shop_owner")
    Run(source).catch_up()
    [advice] = [message[message.index("pg_restore") :] for message in caplog.messages if "pg_restore" in message]
    assert all(f"$ {command}\n" in MANUAL.read_text() for command in advice.split(" && "))
    script = f"pg_dump -Fc -f DUMP postgres && {advice.replace('DATABASE', 'restored')} && psql -Atc 'TABLE t' restored"
    environment = {
        "PATH": f"{source.server.programs}:{os.environ['PATH']}",
        "PGHOST": "127.0.0.1",
        "PGPORT": str(source.server.port),
        "PGUSER": "shop_owner",
    }
    result = subprocess.run(["sh", "-c", script], cwd=tmp_path, env=environment, capture_output=True, check=False)
    source.run("ALTER SCHEMA public OWNER TO postgres")
    assert (result.stderr, result.stdout) == (b"", b"1\n")
