"""PgBouncer in transaction mode, with one server session."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psycopg

from tests.support.apps.postgresql import PostgreSQL
from tests.support.brokers.ports import free_port
from tests.support.requirements import need
from tests.support.waiting import wait_until


@contextmanager
def pgbouncer(postgresql: PostgreSQL, directory: Path) -> Iterator[str]:
    """Yield the pooler's URL."""
    port = free_port()
    settings = directory / "pool.ini"
    settings.write_text(
        f"[databases]\ndb = host=127.0.0.1 port={postgresql.port} dbname=postgres user=postgres\n"
        f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
        f"pool_mode = transaction\ndefault_pool_size = 1\n{'user = nobody' if os.getuid() == 0 else ''}\n"
    )
    address = f"postgresql://postgres@127.0.0.1:{port}/db"

    def accepts() -> bool:
        with suppress(psycopg.OperationalError), psycopg.connect(address):
            return True
        return False

    with subprocess.Popen([need("pgbouncer"), "-q", str(settings)]) as pooler:
        try:
            wait_until(accepts)
            yield address
        finally:
            pooler.kill()
