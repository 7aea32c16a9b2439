"""Reads a table with Java's Iceberg library.

`python -m tests.support.apps.iceberg_java fetch` resolves the jars into the user's cache with Maven.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.support import peer
from tests.support.requirements import need, unavailable

_POM = Path(__file__).with_name("iceberg.pom.xml")
_READER = Path(__file__).parents[1] / "java" / "ReadIceberg.java"


def _jars() -> Path:
    return peer.home().with_name("iceberg-1.12.0")


def fetch() -> None:
    """Resolve the jars, unless they are there."""
    if not _jars().exists():
        partial = _jars().with_name("iceberg.partial")
        command = ["mvn", "-q", "-B", "-f", str(_POM), "dependency:copy-dependencies", f"-DoutputDirectory={partial}"]
        subprocess.run(command, check=True)
        partial.rename(_jars())


def read(metadata_location: str, column: str, value: str) -> list[str]:
    """Return the sorted rows of a local table in which a column has a value, as Java prints them."""
    if not _jars().exists():
        unavailable("Java's Iceberg library (python -m tests.support.apps.iceberg_java fetch)")
    command = [need("java"), *peer.QUICK_JVM, "-cp", f"{_jars()}/*", str(_READER), metadata_location, column, value]
    return sorted(subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines())


if __name__ == "__main__":
    if sys.argv[1:] != ["fetch"]:
        sys.exit("usage: python -m tests.support.apps.iceberg_java fetch")
    fetch()
