"""Earlier versions of Moldau, taken from the git history: `MoldauBroker.source` has a broker run one of them."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support import requirements

REPOSITORY = Path(__file__).parents[3]
RELEASES = ("e63c651", "e7dcdba1", "bfc23334")


def source_of(commit: str, directory: Path, *folders: str) -> Path:
    """The package and `folders` as of `commit`, below `directory`. Skips the test in a checkout without its history."""
    packed = subprocess.run(["git", "archive", commit, "moldau", *folders], cwd=REPOSITORY, capture_output=True)
    if packed.returncode != 0:
        pytest.skip(f"{requirements.MISSING}commit {commit}, since this checkout has no history")
    target = directory / commit
    target.mkdir(parents=True)
    subprocess.run(["tar", "x", "-C", str(target)], input=packed.stdout, check=True)
    return target
