"""Runs Python processes, and all that they start, with only the system calls that macOS has."""

from __future__ import annotations

import sys
from pathlib import Path


def macos_variables() -> dict[str, str]:
    """Return the variables that make Python load this folder's `sitecustomize`. A real Mac needs none."""
    return {} if sys.platform == "darwin" else {"PYTHONPATH": str(Path(__file__).parent)}
