"""Reads and encodes the local file with a tiered log's start offsets.

With this file, a starting broker knows the log start offset without asking the object store.

    <partition>/moldau-remote-start, one line:   <log start offset> <local log start offset>

The file is written before any local segment is deleted. If the local log is empty, the content "0 0" says that the
object store had no records for the partition either.
"""

from __future__ import annotations

import logging

from moldau.core.base.files import Files
from moldau.core.log.file_names import REMOTE_START_FILE

logger = logging.getLogger(__name__)


def encode_remote_start(directory: str, earliest_offset: int, local_start_offset: int) -> tuple[str, bytes]:
    """Return the path and content of the file that records where a tiered log begins."""
    return f"{directory}/{REMOTE_START_FILE}", f"{earliest_offset} {local_start_offset}\n".encode()


def read_remote_start(files: Files, directory: str) -> tuple[int, int] | None:
    """Return the stored log start offset and local start offset. May raise OSError.

    Return None if the file is malformed. The log start offset then comes from the manifest.
    """
    path = f"{directory}/{REMOTE_START_FILE}"
    try:
        earliest_offset, local_start_offset = map(int, files.read_file(path).split())
    except ValueError:
        logger.warning("ignoring %s: it does not hold two offsets", path)
        return None
    return earliest_offset, local_start_offset
