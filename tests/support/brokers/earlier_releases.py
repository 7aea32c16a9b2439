"""Earlier versions of Moldau, taken from the git history: `MoldauBroker.source` has a broker run one of them."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from tests.support import requirements

REPOSITORY = Path(__file__).parents[3]
RELEASES = ("e63c651", "e7dcdba1", "bfc23334", "02a73a0ec", "8e0d02014", "af202eb6b")
PINNED_LIBRARIES = Path(sys.prefix) / "released"  # `tools/setup.sh` installs requirements/released.txt here


def source_of(commit: str, directory: Path, *folders: str) -> Path:
    """The package and `folders` as of `commit`, with its pinned libraries. Skips the test without the history.

    With `folders`, it is a copy below `directory`. The package alone is in the user's cache, where it is compiled only
    once, and must not be changed.
    """
    if folders:
        return _unpack(commit, directory, folders)
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "moldau" / "released"
    if not (cache / commit).exists():
        cache.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache) as partial:
            unpacked = _unpack(commit, Path(partial), ())
            with suppress(OSError):  # another worker was faster
                unpacked.rename(cache / commit)
    return cache / commit


def _unpack(commit: str, directory: Path, folders: tuple[str, ...]) -> Path:
    packed = subprocess.run(["git", "archive", commit, "moldau", *folders], cwd=REPOSITORY, capture_output=True)
    if packed.returncode != 0:
        requirements.unavailable(f"commit {commit}, which `git fetch --unshallow` adds to a shallow clone")
    target = directory / commit
    shutil.copytree(PINNED_LIBRARIES, target)
    subprocess.run(["tar", "x", "-C", str(target)], input=packed.stdout, check=True)
    return target
