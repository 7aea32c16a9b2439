"""Lets a command in the test process import a user's modules, and forgets them afterwards."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from unittest.mock import patch


@contextmanager
def in_project(directory: Path) -> Iterator[None]:
    """Within this block, `directory` is the current one, and its modules can be imported."""
    with chdir(directory), patch.object(sys, "path", [str(directory), *sys.path]):
        try:
            yield
        finally:
            for path in directory.glob("*.py"):
                sys.modules.pop(path.stem, None)
