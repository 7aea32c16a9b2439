"""Real MySQL servers: conda-forge's builds, in the user's cache. `make test-all` uses 9, and `make prove` all of them.

`python -m tests.support.apps.mysql fetch [VERSION...]` installs them with micromamba.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from tests.support import peer
from tests.support.apps.mariadb import MariaDB
from tests.support.requirements import unavailable

# By version: the directory in the cache, and the package.
VERSIONS = {
    "8.0": ("mysql-8.0", "mysql-server=8.0"),
    "8.4": ("mysql-8.4", "mysql-server=8.4"),
    "9": ("mysql", "mysql-server=9"),
}


def _home(version: str) -> Path:
    return peer.home().with_name(VERSIONS[version][0])


def _server(version: str) -> Path:
    return _home(version) / "bin" / "mysqld"


def fetch(versions: Iterable[str]) -> None:
    """Install the versions that are missing. Raises CalledProcessError or FileNotFoundError."""
    for version in versions:
        if not _server(version).exists():
            options = ["-y", "-q", "-p", str(_home(version)), "-c", "conda-forge", "--override-channels"]
            subprocess.run(["micromamba", "create", *options, VERSIONS[version][1]], check=True)


class MySQL(MariaDB):
    """Used like `MariaDB`. GTIDs are on unless `settings` turn them off."""

    _own_settings = "innodb_redo_log_capacity = 16M\nmysqlx = 0\ngtid_mode = ON\nenforce_gtid_consistency = ON\n"

    def __init__(self, *, settings: str = "", version: str = "9") -> None:
        self.version = version
        super().__init__(settings=settings)

    def _find_server(self) -> str:
        if not _server(self.version).exists():
            unavailable(f"MySQL {self.version} (python -m tests.support.apps.mysql fetch)")
        return str(_server(self.version))

    def _installation(self) -> list[str]:
        return [self._server, self._defaults, "--initialize-insecure"]


if __name__ == "__main__":
    if sys.argv[1:2] != ["fetch"]:
        sys.exit("usage: python -m tests.support.apps.mysql fetch [VERSION...]")
    fetch(sys.argv[2:] or VERSIONS)
