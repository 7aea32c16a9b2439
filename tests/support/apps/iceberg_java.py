"""Reads a table, and serves a REST catalog, with Java's Iceberg library.

`python -m tests.support.apps.iceberg_java fetch` resolves the jars into the user's cache with Maven.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support import peer
from tests.support.brokers.ports import free_port
from tests.support.requirements import need, unavailable

_POM = Path(__file__).with_name("iceberg.pom.xml")
_PROGRAMS = Path(__file__).parents[1] / "java"


def _jars() -> Path:
    return peer.home().with_name("iceberg-1.12.0")


def fetch() -> None:
    """Resolve the jars, unless they are there."""
    if not _jars().exists():
        partial = _jars().with_name("iceberg.partial")
        command = ["mvn", "-q", "-B", "-f", str(_POM), "dependency:copy-dependencies", f"-DoutputDirectory={partial}"]
        subprocess.run(command, check=True)
        partial.rename(_jars())


def _command(program: str, *arguments: str) -> list[str]:
    if not _jars().exists():
        unavailable("Java's Iceberg library (python -m tests.support.apps.iceberg_java fetch)")
    return [need("java"), *peer.QUICK_JVM, "-cp", f"{_jars()}/*", str(_PROGRAMS / program), *arguments]


def read(metadata_location: str, column: str, value: str) -> list[str]:
    """Return the sorted rows of a local table in which a column has a value, as Java prints them."""
    command = _command("ReadIceberg.java", metadata_location, column, value)
    return sorted(subprocess.check_output(command, text=True).splitlines())


@contextmanager
def rest_catalog(folder: Path) -> Iterator[str]:
    """Serve a REST catalog whose tables are in the folder, and yield its URL."""
    port = str(free_port())
    with subprocess.Popen(_command("IcebergRest.java", port, f"file://{folder}"), stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline() == b"ready\n"
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


if __name__ == "__main__":
    if sys.argv[1:] != ["fetch"]:
        sys.exit("usage: python -m tests.support.apps.iceberg_java fetch")
    fetch()
