"""Fills the page cache, so that little memory is free, as on a machine that has run for a while.

A virtual machine may hand free memory back to its host, page by page, and each page that is then used again costs a
fault there: 0.2 to 1.2 s for a GB that is written to the page cache, whoever writes it. Rounds would measure that.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

MIB = 1 << 20
LEFT_FREE = 2048 * MIB  # the kernel keeps some memory free, so a lower goal would never be reached
STEP = 4 * MIB


class Filler:
    """Fills the page cache by reading a sparse file. Does nothing if the system does not report free memory.

    Some hosts reclaim a large page cache at once. Filling would then only evict the data of a round, so it gives up.
    """

    def __init__(self, directory: Path) -> None:
        self._path = directory / "page-cache"
        self._at = 0
        self._is_reclaimed = False

    def fill(self) -> None:
        """Read until little memory is free."""
        missing = free_bytes() - LEFT_FREE
        if missing < STEP or self._is_reclaimed:
            return
        with self._path.open("ab+", buffering=0) as file:
            file.truncate(self._at + missing)
            room = bytearray(STEP)
            for at in range(self._at, self._at + missing, STEP):
                os.preadv(file.fileno(), [room], at)
        self._at += missing
        if free_bytes() > 2 * LEFT_FREE:
            self._is_reclaimed = True
            self._path.unlink()
            print("bench: this system reclaims its page cache, so bulk rows include page faults", file=sys.stderr)


def free_bytes() -> int:
    """Memory that is not even used for the page cache; 0 if the system does not report it."""
    try:
        lines = Path("/proc/meminfo").read_text().splitlines()
    except OSError:
        return 0
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith("MemFree:"))
