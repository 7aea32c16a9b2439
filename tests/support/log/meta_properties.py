"""Gives a log directory an identity without formatting a whole node."""

from __future__ import annotations

from moldau.core.log.file_names import META_FILE
from moldau.core.log.log_dirs.log_directory import LogDirectory
from moldau.core.log.recovery.checkpoint_files import MetaProperties, encode_meta_properties


def write_meta(directory: LogDirectory, meta: MetaProperties) -> None:
    directory.files.write_file(f"{directory.path}/{META_FILE}", encode_meta_properties(meta))
    directory.meta = meta
