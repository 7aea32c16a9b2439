"""Writes files that contain a user's secrets."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

from moldau.core.base.syncs import sync_file


def write_private(path: Path, text: str, *, replace: bool) -> None:
    """Write a file with mode 600 through a temporary file, so that it never has partial content."""
    handle, temporary = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with open(handle, "w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            sync_file(handle)
        if not replace:
            # Claim the name first. This fails if another process has created the file since the check.
            os.close(os.open(path, os.O_CREAT | os.O_EXCL, 0o600))
        os.replace(temporary, path)
    except BaseException:
        os.unlink(temporary)
        raise
