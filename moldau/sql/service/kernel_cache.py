"""Shares Numba's compiled kernels between confined query processes.

Numba needs write access to its cache. But a confined process must not write code that another process loads. Each
process therefore gets its own copy of a shared cache. Only `kernel_compiler` writes the shared cache.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
import zlib
from contextlib import suppress
from functools import cache
from itertools import islice
from pathlib import Path
from threading import Thread

from moldau import __version__

COMPILER: tuple[str, ...] = (sys.executable, "-P", "-m", "moldau.sql.service.kernel_compiler")
_FILES_MAX = 1000  # bounds the search in a directory that an untrusted process can fill


class KernelCacheCopy:
    """A query process's private copy of Numba's shared cache of compiled code.

    The constructor copies the cache to `directory`. Call it before the process gets its first job.
    """

    def __init__(self, directory: Path) -> None:
        base = os.environ.get("NUMBA_CACHE_DIR") or os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
        # Each installation has its own shared cache, so that a copy stays small.
        self._shared = Path(base, "moldau", f"kernels-{__version__}-{zlib.crc32(os.fsencode(__file__)):x}")
        with suppress(OSError):  # the process compiles any kernel that its copy lacks
            shutil.copytree(self._shared, directory)
        self._directory = directory
        self._copied_s = time.time()

    def fill_shared_if_needed(self) -> None:
        """Start filling the shared cache if the query process has had to compile a kernel."""
        with suppress(OSError):
            paths = islice(self._directory.rglob("*"), _FILES_MAX)
            if any(path.is_file() and path.stat().st_mtime > self._copied_s for path in paths):
                _start_compiler(self._shared)


@cache
def _start_compiler(directory: Path) -> None:
    """Compile the kernels into `directory` in the background, once. Raise OSError if it cannot be created."""
    directory.mkdir(0o700, parents=True, exist_ok=True)
    options = {"env": {**os.environ, "NUMBA_CACHE_DIR": str(directory)}, "stdin": subprocess.DEVNULL}
    Thread(target=subprocess.call, args=[COMPILER], kwargs=options, name="kernel compiler", daemon=True).start()
