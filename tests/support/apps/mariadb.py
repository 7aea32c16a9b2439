"""A MariaDB of the tests' own, with a row binlog: one server for a run, emptied for each test."""

from __future__ import annotations

import getpass
import os
import shutil
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any

import pymysql

from tests.support.brokers.ports import free_port
from tests.support.requirements import unavailable
from tests.support.waiting import wait_until

# Commits are written but not synced: they survive kill -9 of the server, which is all that tests do to it.
_SETTINGS = """
bind_address = 127.0.0.1
server_id = 1
log_bin = binlog
binlog_format = ROW
binlog_row_image = FULL
binlog_row_metadata = FULL
sync_binlog = 0
innodb_flush_log_at_trx_commit = 2
innodb_buffer_pool_size = 32M
innodb_doublewrite = 0
innodb_use_native_aio = 0
key_buffer_size = 1M
performance_schema = 0
character_set_server = utf8mb4
default_time_zone = +00:00
max_connections = 60
"""
_OWN_DATABASES = ("information_schema", "mysql", "performance_schema", "sys")


def _program(name: str) -> str:
    """Debian keeps the server off a user's PATH."""
    found = shutil.which(name, path=os.pathsep.join([*os.get_exec_path(), "/usr/sbin"]))
    if found is None:
        unavailable("MariaDB's server")
    return found


class MariaDB:
    """A server that runs from here until `stop`. `settings` are lines of my.cnf, and override ours."""

    user = "root"
    password = ""
    database = "shop"
    _own_settings = "innodb_log_file_size = 16M\naria_pagecache_buffer_size = 4M\n"

    def __init__(self, *, settings: str = "", port: int = 0) -> None:
        self._server = self._find_server()
        self._directory = Path(tempfile.mkdtemp(prefix="moldau-mysql-"))
        self.data = self._directory / "data"
        self.port = port or free_port()
        self.address = f"mysql://{self.user}@127.0.0.1:{self.port}/{self.database}"
        self._defaults = f"--defaults-file={self._directory}/my.cnf"
        (self._directory / "my.cnf").write_text(
            f"[mysqld]{_SETTINGS}{self._own_settings}user = {getpass.getuser()}\ndatadir = {self.data}\n"
            f"tmpdir = {self._directory}\nsocket = {self._directory}/socket\nport = {self.port}\n{settings}\n"
        )
        done = subprocess.run(self._installation(), cwd="/", capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        self.start()
        self.emptied()

    def _find_server(self) -> str:
        return _program("mariadbd")

    def _installation(self) -> list[str]:
        options = ["--auth-root-authentication-method=normal", "--skip-test-db", "--skip-log-bin"]
        return [_program("mariadb-install-db"), self._defaults, *options]

    def connect(self, **options: Any) -> pymysql.Connection[Any]:
        """A connection to its database that commits each statement."""
        defaults = {"user": self.user, "database": self.database, "autocommit": True, "ssl_disabled": True}
        return pymysql.connect(host="127.0.0.1", port=self.port, **{**defaults, **options})

    def execute(self, *statements: str) -> list[tuple[Any, ...]]:
        """Run statements on one connection; the rows of the last."""
        with self.connect() as connection, connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
            return list(cursor.fetchall())

    def emptied(self) -> str:
        """The address of its database, without anything in it. Other databases are dropped."""
        with self.connect(database=None) as connection, connection.cursor() as cursor:
            cursor.execute("SET foreign_key_checks = 0")
            cursor.execute("SHOW DATABASES")
            for (name,) in cursor.fetchall():
                if name not in _OWN_DATABASES:
                    cursor.execute(f"DROP DATABASE `{name.replace('`', '``')}`")
            cursor.execute(f"CREATE DATABASE {self.database}")
        return self.address

    def start(self) -> None:
        """Start it, or start it again after `kill`, on the same port; returns when it answers."""
        log_path = self._directory / "log"
        with log_path.open("ab") as log:
            self._process = subprocess.Popen([self._server, self._defaults], cwd="/", stdout=log, stderr=log)

        def accepts_connections() -> bool:
            assert self._process.poll() is None, log_path.read_text()
            with suppress(pymysql.OperationalError):
                self.connect(database=None).close()
                return True
            return False

        wait_until(accepts_connections, state=log_path.read_text, timeout_s=120)

    def kill(self) -> None:
        """kill -9. Its files stay."""
        self._process.kill()
        self._process.wait(60)

    def back_up(self) -> Path:
        """A copy of its files, as a disk snapshot would have them. It restarts for this; `stop` removes the copy."""
        backup = Path(tempfile.mkdtemp(prefix="backup-", dir=self._directory))
        self.kill()
        shutil.copytree(self.data, backup, dirs_exist_ok=True)
        self.start()
        return backup

    def restore(self, backup: Path) -> None:
        """Restart it with the tables and binlogs of a `back_up`, which can be used again."""
        self.kill()
        shutil.rmtree(self.data)
        shutil.copytree(backup, self.data)
        self.start()

    def reset_binlog(self) -> None:
        """Delete all binlogs and forget all GTIDs."""
        try:
            self.execute("RESET MASTER")
        except pymysql.ProgrammingError:  # since MySQL 8.4
            self.execute("RESET BINARY LOGS AND GTIDS")

    def stop(self) -> None:
        self.kill()  # nobody reads these files again
        shutil.rmtree(self._directory)
