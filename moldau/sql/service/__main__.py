"""The entry point of a query process. Its arguments are the handler's name, the parent's id and the Access as JSON."""

import hashlib
import json
import os
import pkgutil
import shutil
import signal
import sys
from contextlib import suppress
from pathlib import Path

from moldau.core.base.orphans import signal_when_orphaned
from moldau.sql.service.sandbox import Access, confine
from moldau.sql.startup import import_quickly


def _copy_kernel_cache(directory: str) -> None:
    """Give this process its own copy of Numba's compiled kernels. Numba compiles any kernel that the copy lacks.

    Numba uses only a cache that it can write. A confined process must not write code that other processes will load.
    """
    sources = Path(__file__).parents[2] / "streams" / "columnar"
    name = f"{sources.name}_{hashlib.sha1(bytes(sources), usedforsecurity=False).hexdigest()}"
    shared = os.environ.get("NUMBA_CACHE_DIR")
    with suppress(OSError):
        shutil.copytree(Path(shared, name) if shared else sources / "__pycache__", Path(directory, name))
    os.environ["NUMBA_CACHE_DIR"] = directory


if __name__ == "__main__" and signal_when_orphaned(int(sys.argv[2]), signal.SIGKILL):
    if access := json.loads(sys.argv[3]):
        _copy_kernel_cache(os.environ["TMPDIR"])
        confine(Access(*access), os.environ["TMPDIR"])
    import_quickly()  # must run before anything else imports pyarrow

    from moldau.sql.service.child import serve

    serve(pkgutil.resolve_name(sys.argv[1]))
