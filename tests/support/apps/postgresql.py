"""A PostgreSQL of the tests' own: one server for a run, emptied for each test.

PostgreSQL refuses to run as root, so its files are neither in `tmp_path` nor ours there.
"""

from __future__ import annotations

import contextlib
import os
import pwd
import select
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

import psycopg

from tests.support.brokers.ports import free_port
from tests.support.brokers.process import children_of
from tests.support.requirements import unavailable

_SETTINGS = """
listen_addresses = '127.0.0.1'
fsync = off
full_page_writes = off
max_connections = 60
"""


def _programs() -> Path:
    """The newest installed server. Debian keeps them off the PATH."""
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: int(path.parts[4]))
    initdb = str(found[-1]) if found else shutil.which("initdb")
    if initdb is None:
        unavailable("PostgreSQL's server")
    return Path(initdb).resolve().parent


class PostgreSQL:
    """A server that runs from here until `stop`."""

    def __init__(self, *, settings: str = "") -> None:
        programs = _programs()
        self._directory = Path(tempfile.mkdtemp(prefix="moldau-postgresql-"))
        self._user: dict[str, Any] = {}
        if os.getuid() == 0:
            self._user = {"user": "postgres", "group": pwd.getpwnam("postgres").pw_gid}
            shutil.chown(self._directory, "postgres")
        self.data = self._directory / "data"
        self.port = free_port()
        self.address = f"postgresql://postgres@127.0.0.1:{self.port}/postgres"
        self._run(
            f"{programs}/initdb", "-D", self.data, "-U", "postgres", "-A", "trust", "--no-sync", "--locale=C.UTF-8"
        )
        with (self.data / "postgresql.conf").open("a") as file:
            file.write(f"{_SETTINGS}port = {self.port}\nunix_socket_directories = '{self._directory}'\n{settings}")
        self.start()

    def start(self) -> None:
        """Start it, or start it again after `kill`, on the same port; returns when it answers."""
        with (self._directory / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [f"{_programs()}/postgres", "-D", str(self.data)], cwd="/", stdout=log, stderr=log, **self._user
            )
        self._wait()

    def kill(self) -> None:
        """kill -9 of the server and all its processes. Its files stay."""
        pid = self._process.pid
        self._process.send_signal(signal.SIGSTOP)  # so that it starts no process that the list would miss
        os.waitid(os.P_PID, pid, os.WSTOPPED | os.WNOWAIT)
        children = [os.pidfd_open(child) for child in children_of(pid)]
        for child in children:
            with contextlib.suppress(ProcessLookupError):
                signal.pidfd_send_signal(child, signal.SIGKILL)
        for child in children:  # a new server refuses shared memory that one of them still holds
            select.select([child], [], [], 60)
            os.close(child)
        self._process.kill()
        self._process.wait(60)

    def _run(self, *command: str | Path) -> None:
        subprocess.run(command, check=True, cwd="/", capture_output=True, **self._user)

    def _wait(self) -> None:
        for _ in range(600):
            try:
                psycopg.connect(self.address).close()
            except psycopg.OperationalError:
                assert self._process.poll() is None, (self._directory / "log").read_text()
                time.sleep(0.05)
            else:
                return
        raise AssertionError((self._directory / "log").read_text())

    def emptied(self) -> str:
        """The address of its database, without anything in it. Databases of their own would be slow to delete."""
        with psycopg.connect(self.address) as connection:
            schemas = connection.execute(
                "SELECT quote_ident(nspname) FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$)'"
            )
            for (schema,) in schemas.fetchall():
                connection.execute(f"DROP SCHEMA {schema} CASCADE")
            connection.execute("CREATE SCHEMA public")
        return self.address

    def stop(self) -> None:
        self._process.send_signal(signal.SIGQUIT)  # at once: nobody reads these files again
        self._process.wait(60)
        shutil.rmtree(self._directory)
