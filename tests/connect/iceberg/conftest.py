"""Gives each test an empty Iceberg catalog."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest


@pytest.fixture
def lake(tmp_path: Path) -> Iterator[Any]:
    from tests.support.apps.iceberg_lake import Lake  # `make test` does not install pyiceberg.

    with Lake(tmp_path) as lake:
        yield lake
