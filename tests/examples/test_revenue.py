"""The revenue example: its table equals the same query in PostgreSQL after each kind of change."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.apps.postgres_capture import SERVER_SETTINGS, Database
from tests.support.apps.postgresql import PostgreSQL

EXAMPLE = Path(__file__).parents[2] / "examples" / "revenue"
QUERY = "SELECT country, count(*), sum(amount) FROM orders JOIN customers c ON c.id = customer_id GROUP BY 1"
CHANGES = (
    [
        "UPDATE customers SET country = 'AT' WHERE id = 3",
        "DELETE FROM orders WHERE id = 1",
        "UPDATE orders SET id = -id",
    ],
    # The connector reads the table again, and no event deletes the old keys.
    ["ALTER TABLE orders ALTER id TYPE bigint USING id + 100", "INSERT INTO orders VALUES (5, 1, 1)"],
    ["TRUNCATE orders", "INSERT INTO orders VALUES (6, 2, 7.77)"],
)

pytestmark = pytest.mark.external


def run(folder: Path, server: PostgreSQL) -> None:
    variables = {"PGHOST": "127.0.0.1", "PGPORT": str(server.port), "PGUSER": "postgres", "PGDATABASE": "postgres"}
    variables["PLATFORM_DATA"] = str(folder)
    listeners = [f"--set={part}.listener=127.0.0.1:0" for part in ("broker", "connect")]
    command = [sys.executable, "-m", "moldau", "up", str(EXAMPLE / "platform.toml"), "--once", *listeners]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=200)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.timeout(820)
def test_revenue_follows_updates_deletes_migrations_and_truncates(tmp_path: Path) -> None:
    server = PostgreSQL(settings=SERVER_SETTINGS)
    try:
        shop = Database(server)
        with shop.connection as connection:
            for statements in [(EXAMPLE / "shop.sql").read_text()], *CHANGES:
                shop.run(*statements)
                run(tmp_path, server)
                assert sorted(connection.execute("TABLE revenue")) == sorted(connection.execute(QUERY)), statements
    finally:
        server.stop()
