"""The file that says where a tiered log begins, also while the store cannot be reached.

    <partition>/moldau-remote-start, one line:   <log start offset> <local log start offset>

It is written before any local segment is deleted. "0 0" in an empty log says that the bucket had no records either.
"""

from __future__ import annotations

import logging

from moldau.core.base.files import Files
from moldau.core.log.file_names import REMOTE_START_FILE

logger = logging.getLogger(__name__)


def encode_remote_start(directory: str, earliest_offset: int, local_start_offset: int) -> tuple[str, bytes]:
    """The file's path and content."""
    return f"{directory}/{REMOTE_START_FILE}", f"{earliest_offset} {local_start_offset}\n".encode()


def read_remote_start(files: Files, directory: str) -> tuple[int, int] | None:
    """The two offsets; None if the file is malformed, in which case the manifest decides. Raises OSError."""
    path = f"{directory}/{REMOTE_START_FILE}"
    try:
        earliest_offset, local_start_offset = map(int, files.read_file(path).split())
    except ValueError:
        logger.warning("ignoring %s: it does not hold two offsets", path)
        return None
    return earliest_offset, local_start_offset
