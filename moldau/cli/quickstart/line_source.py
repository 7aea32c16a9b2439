"""The quickstart's connector: FileStreamSource, with each line's bytes unchanged and its byte range in a header.

The header also distinguishes the quickstart's records from others in the same topic. The header starts with the file's
identity: the device, the inode, and the length and CRC of the first bytes. The line's byte range follows, and includes
the newline:

    moldau.file.position: 801-3c2a1-1024-9f8e7d6c 52110 52187

If the topic has lines but the connector has stored no source offsets, the file positions are recovered from these
headers and quickstart.json.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace
from urllib.parse import quote, unquote_to_bytes

from moldau.connect.files.following.follow_context import FollowOptions, Notices
from moldau.connect.files.positions import HEADER, LineBlock, position_header
from moldau.connect.files.source import FileSource
from moldau.connect.records import Positions, SourceBatch, SourceRecord
from moldau.connect.settings import Setting

_LINE_MAX_BYTES = 1 << 19  # longer lines are split while reading, so that each piece fits into a record


class QuickstartSource(FileSource):
    """A file source that writes each line unchanged, with its position in a header.

    `counts` has the number of committed lines of each file. Paths in the settings are percent-encoded by `path_list`.
    """

    excluded = Setting("excluded", list[str], [], doc="Folders whose files are read only if `file` names them.")
    gives_same_keys = gives_log_keys = False
    uncommitted_lines = 0

    def start(self, positions: Positions) -> None:
        self._uncommitted: Counter[str] = Counter()
        super().start(positions)

    def poll(self, wait_s: float) -> SourceBatch | None:
        """Read the next batch of log lines, and count them as not yet committed."""
        batch = super().poll(wait_s)
        if batch is not None and batch.records:
            self._uncommitted[batch.records[0].key] += len(batch.records)
            self.uncommitted_lines += len(batch.records)
        return batch

    def committed(self, positions: Positions) -> None:
        """Add the newly committed lines to the line count of each file."""
        del positions
        self.counts.update(self._uncommitted)
        self._uncommitted.clear()
        self.uncommitted_lines = 0

    @property
    def split_topic(self) -> str | None:
        """Always None: a record is a byte range of a file, so it is not split to fit a topic's size limit."""
        return None

    def _follow_options(self) -> FollowOptions:
        return replace(super()._follow_options(), line_max_bytes=_LINE_MAX_BYTES)

    def _paths(self) -> list[str]:
        return _decoded(self.file)

    def _excluded_folders(self) -> list[str]:
        return [os.path.join(folder, "") for folder in _decoded(self.excluded)]

    def _records(self, piece: LineBlock, key: str, texts: Sequence[str], now_ms: int) -> list[SourceRecord]:
        """Return a record for each log line, with the line's file position in a header."""
        del texts, now_ms
        topic = self.topic
        generation = piece.generation
        return [
            SourceRecord(topic, line, key, headers=((HEADER, position_header(generation, start, end)),))
            for line, start, end in piece.lines()
        ]

    def _check_encoding(self, blocks: list[LineBlock]) -> None:
        """Skip the check, because the records keep invalid bytes unchanged."""

    def _warn_of_files(self, notices: Notices) -> None:
        """Suppress the warnings about skipped files.

        They would disturb the live view, and the summary lists the files.
        """


def path_list(paths: Iterable[str]) -> str:
    """Join paths into a setting's value, percent-encoded so that commas, braces and `${` lose their meaning."""
    return ",".join(quote(os.fsencode(path)) for path in paths)


def _decoded(paths: Iterable[str]) -> list[str]:
    return [os.fsdecode(unquote_to_bytes(path)) for path in paths]
