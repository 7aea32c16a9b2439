"""Runs probes, and records their output on the latest release: `python -m tests.compatibility.record [PROBE...]`.

A probe is a module in `probes/` whose `observe()` uses Moldau as a user's program would, and returns what it got. It
runs unchanged on the release and on today's package, in a process and an empty folder of its own. Its output must not
depend on the machine or the date. Record again after a release, and after you change a probe or its inputs.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import Any, NamedTuple

from tests.compatibility.exact_json import decode, encode_indented
from tests.support.brokers.earlier_releases import RELEASES, REPOSITORY, source_of

RECORDINGS = Path(__file__).with_name("recordings")
_INHERITED_VARIABLES = ("PATH", "LD_LIBRARY_PATH", "TMPDIR", "PYTHONHASHSEED", "NUMBA_CACHE_DIR", "TEST_SLOT")


@contextmanager
def _database_servers() -> Iterator[list[str]]:
    # Imported here, because `make test` needs no database drivers.
    from tests.support.apps.mariadb import MariaDB
    from tests.support.apps.postgresql import PostgreSQL

    with ExitStack() as servers:
        postgresql = PostgreSQL(settings="wal_level = logical\nmax_wal_senders = 4\ntimezone = UTC\n")
        servers.callback(postgresql.stop)
        mariadb = MariaDB()
        servers.callback(mariadb.stop)
        yield [postgresql.address, mariadb.emptied()]


class Probe(NamedTuple):
    """Says how a probe is run and compared. `servers` provides the arguments of its `observe`."""

    tier: str
    allows_additions: bool
    servers: Callable[[], AbstractContextManager[list[str]]] = lambda: nullcontext([])


# No program notices a new setting or a new member in a command's JSON. A new field of a record reaches strict readers
# and tables, and can leak data.
PROBES = {
    "interface": Probe("essential", allows_additions=True),
    "settings": Probe("essential", allows_additions=True),
    "log_records": Probe("essential", allows_additions=False),
    "view_rows": Probe("essential", allows_additions=False),
    "view_topics": Probe("external", allows_additions=False),
    "sink_tables": Probe("external", allows_additions=False, servers=_database_servers),
    "sql_port": Probe("external", allows_additions=False),
    "commands": Probe("external", allows_additions=True),
}


def run_probe(name: str, release: str | None = None) -> Any:
    """Return a probe's output on the commit `release`, or else on today's package."""
    with tempfile.TemporaryDirectory(prefix="moldau-probe-") as temporary, PROBES[name].servers() as addresses:
        folder = Path(temporary).resolve()
        source = source_of(release, folder) if release else REPOSITORY
        environment = {
            **{variable: os.environ[variable] for variable in _INHERITED_VARIABLES if variable in os.environ},
            "PYTHONPATH": f"{source}{os.pathsep}{REPOSITORY}",
            "PYTHONUTF8": "1",
            "HOME": str(folder),
            "TZ": "Asia/Tokyo",  # not UTC, so that a change between local time and UTC shows
            "POLARS_MAX_THREADS": "1",
            "OPENBLAS_NUM_THREADS": "1",
        }
        command = [sys.executable, "-m", "tests.compatibility.probes", name, str(source), *addresses]
        process = subprocess.run(command, cwd=folder, env=environment, input=b"", capture_output=True)
        assert process.returncode == 0, f"the probe {name} failed on {source}:\n{process.stderr.decode()[-6000:]}"
        return decode((folder / "output.json").read_text(encoding="utf-8").replace(str(folder), "<folder>"))


def read_recording(name: str) -> Any:
    """Return the recorded output of a probe. Fail if it was recorded on any release but the latest."""
    recording = decode((RECORDINGS / f"{name}.json").read_bytes())
    assert recording["release"] == RELEASES[-1], "there is a new release: run python -m tests.compatibility.record"
    return recording["output"]


def main() -> None:
    names = sys.argv[1:] or list(PROBES)
    if not set(names) <= PROBES.keys():
        sys.exit(f"the probes are: {', '.join(PROBES)}")
    for name in names:
        recording = {"release": RELEASES[-1], "output": run_probe(name, RELEASES[-1])}
        (RECORDINGS / f"{name}.json").write_text(encode_indented(recording) + "\n", encoding="utf-8")
        print(f"recorded {name} on {RELEASES[-1]}")


if __name__ == "__main__":
    main()
