"""A pytest plugin for `make check`: with TEST_SHARD=2/3, a run collects only the second third of the test files.

Importing the tests takes longer than many of them run, and each worker of xdist would import them all. For the same
reason a shard writes down which of its files have tests for the later stages: `make test` collects only those.
"""

from __future__ import annotations

import os
import re
import zlib
from collections.abc import Sequence
from pathlib import Path

import pytest

# A file that is marked in another way is imported, and its tests are deselected as usual.
NO_UNIT_TESTS = re.compile(r"^pytestmark = [^#\n]*\bpytest\.mark\.(?:slow|external|prove)\b", re.MULTILINE)

_later_files: set[Path] = set()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--later-files", type=Path, help="append the names of files with deselected tests to this file")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if not collection_path.match("test_*.py"):
        return None
    number, count = map(int, os.environ["TEST_SHARD"].split("/"))
    if zlib.crc32(collection_path.relative_to(config.rootpath).as_posix().encode()) % count != number - 1:
        return True
    if NO_UNIT_TESTS.search(collection_path.read_text(encoding="utf-8")):
        _later_files.add(collection_path)
        return True
    return None


def pytest_deselected(items: Sequence[pytest.Item]) -> None:
    _later_files.update(item.path for item in items)


def pytest_collection_finish(session: pytest.Session) -> None:
    if listing := session.config.getoption("later_files"):
        with listing.open("a", encoding="utf-8") as lines:
            lines.writelines(f"{path.relative_to(session.config.rootpath)}\n" for path in sorted(_later_files))
