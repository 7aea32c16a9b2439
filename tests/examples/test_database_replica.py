"""The database replica: a copy of the tables, which a second run brings up to date."""

from __future__ import annotations

import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.apps.postgres_capture import SERVER_SETTINGS, Database
from tests.support.apps.postgresql import PostgreSQL

EXAMPLE = Path(__file__).parents[2] / "examples" / "database_replica" / "platform.toml"

pytestmark = pytest.mark.external


def run(folder: Path, server: PostgreSQL) -> dict[str, list[tuple[object, ...]]]:
    variables = {"PGHOST": "127.0.0.1", "PGPORT": str(server.port), "PGUSER": "postgres", "PGDATABASE": "postgres"}
    variables |= {"PLATFORM_DATA": str(folder / "data"), "REPLICA_URL": f"jdbc:sqlite:{folder / 'replica.db'}"}
    listeners = [f"--set={part}.listener=127.0.0.1:0" for part in ("broker", "connect")]
    command = [sys.executable, "-m", "moldau", "up", str(EXAMPLE), "--once", *listeners]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=200)
    assert done.returncode == 0, done.stdout + done.stderr
    with closing(sqlite3.connect(folder / "replica.db")) as replica:
        return {name: replica.execute(f"SELECT * FROM {name} ORDER BY 1").fetchall() for name in ("Orders", "carts")}


@pytest.mark.timeout(420)
def test_the_copy_follows_its_source(tmp_path: Path) -> None:
    server = PostgreSQL(settings=SERVER_SETTINGS)
    try:
        source = Database(server)
        with source.connection:
            source.run(
                'CREATE TABLE "Orders" (id int PRIMARY KEY, total numeric(8, 2), day date)',
                "CREATE TABLE carts (owner text PRIMARY KEY)",
                """INSERT INTO "Orders" VALUES (1, 9.5, '2026-03-01'), (2, 20, NULL), (3, 30, NULL)""",
                "INSERT INTO carts VALUES ('ann')",
            )
            orders = [(1, 9.5, "2026-03-01"), (2, 20, None), (3, 30, None)]
            assert run(tmp_path, server) == {"Orders": orders, "carts": [("ann",)]}
            source.run(
                """ALTER TABLE "Orders" ADD state text DEFAULT 'open'""",
                """UPDATE "Orders" SET id = 4, state = 'paid' WHERE id = 2""",
                'DELETE FROM "Orders" WHERE id = 3',
                "TRUNCATE carts",
            )
            orders = [(1, 9.5, "2026-03-01", "open"), (4, 20, None, "paid")]
            assert run(tmp_path, server) == {"Orders": orders, "carts": []}
    finally:
        server.stop()
