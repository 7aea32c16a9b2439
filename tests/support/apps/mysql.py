"""A real MySQL, for `prove` tests: conda-forge's build, in the user's cache.

`python -m tests.support.apps.mysql fetch` installs it with micromamba.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.support import peer
from tests.support.apps.mariadb import MariaDB
from tests.support.requirements import unavailable

PACKAGE = "mysql-server>=8.4"


def _home() -> Path:
    return peer.home().with_name("mysql")


def _server() -> Path:
    return _home() / "bin" / "mysqld"


def fetch() -> None:
    """Install it, unless it is there. Raises CalledProcessError or FileNotFoundError."""
    if not _server().exists():
        channel = ["-c", "conda-forge", "--override-channels"]
        subprocess.run(["micromamba", "create", "-y", "-q", "-p", str(_home()), *channel, PACKAGE], check=True)


class MySQL(MariaDB):
    """Used like `MariaDB`. GTIDs are on unless `settings` turn them off."""

    _own_settings = "innodb_redo_log_capacity = 16M\nmysqlx = 0\ngtid_mode = ON\nenforce_gtid_consistency = ON\n"

    def _find_server(self) -> str:
        if not _server().exists():
            unavailable("MySQL (python -m tests.support.apps.mysql fetch)")
        return str(_server())

    def _installation(self) -> list[str]:
        return [self._server, self._defaults, "--initialize-insecure"]


if __name__ == "__main__":
    if sys.argv[1:] != ["fetch"]:
        sys.exit("usage: python -m tests.support.apps.mysql fetch")
    fetch()
