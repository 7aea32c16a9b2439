"""The package uses no name that the standard library lacks on macOS, unless it checks the platform first."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

PACKAGE = Path(__file__).parents[1] / "moldau"
# The test's options would invalidate the cache of `make check`, so it has a folder of its own.
CACHE = Path(os.environ.get("MYPY_CACHE_DIR", ".mypy_cache"), "portable")
SYSTEM_IMPORT = re.compile(
    r"^ *(import|from) (errno|fcntl|mmap|os|resource|select|selectors|signal|socket|termios|time)\b", re.MULTILINE
)
MISSING_NAME = re.compile(r'^(.+?):\d+: error: Module.* has no attribute "(\w+)"', re.MULTILINE)


def test_mypy_finds_no_name_that_macos_lacks(tmp_path: Path) -> None:
    """Each file is checked without the files that it imports, which is ten times as fast. `make prove` checks all."""
    planted = tmp_path / "planted.py"
    planted.write_text("import os\nfrom select import epoll\nos.eventfd(0)\n")
    sources = (path for path in PACKAGE.rglob("*.py") if "templates" not in path.parts)
    files = [path for path in sources if SYSTEM_IMPORT.search(path.read_text(encoding="utf-8"))]
    options = ["--config-file=", "--platform=darwin", "--follow-imports=skip", "--no-site-packages"]
    command = [sys.executable, "-m", "mypy", *options, f"--cache-dir={CACHE}", *files, planted]
    done = subprocess.run(command, cwd=PACKAGE.parent, capture_output=True, text=True)
    found = sorted((Path(path).name, name) for path, name in MISSING_NAME.findall(done.stdout))
    assert found == [("planted.py", "epoll"), ("planted.py", "eventfd")], done.stderr
