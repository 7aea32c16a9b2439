"""Implements `FileStreamSink`, which writes each value as a line to a file or to the standard output.

The file is synced before offsets are committed, and is created again after a rotation or deletion. After a crash, it
may have duplicate records. The format `text` imitates Java's `toString`, as Kafka Connect writes it.
"""

from __future__ import annotations

import logging
import os
import stat
import sys
from collections.abc import Sequence
from datetime import date, time
from typing import Any, BinaryIO

from moldau.connect.connector import BadRecords, SinkConnector
from moldau.connect.converters.base import ConversionFailed
from moldau.connect.converters.json_payloads import to_json
from moldau.connect.records import Offsets, Schema, SinkRecord
from moldau.connect.settings import BadSettings, Setting
from moldau.connect.transforms.base import TransformFailed
from moldau.connect.transforms.java.values import scalar_text
from moldau.core.base.syncs import sync_file

logger = logging.getLogger("moldau.connect")


class FileSink(SinkConnector):
    """Appends each value as a line to a file, or prints it."""

    path = Setting("file", str, None, doc="The file to append to; by default the standard output.")
    form = Setting("format", str, "text", allowed=["text", "json"], doc="Values as Java prints them, or as JSON.")

    exact_numbers = True
    omits_placeholders = True
    _file: BinaryIO | None = None
    _is_regular = False

    def start(self) -> None:
        """Open the output file for appending. If its last line is incomplete, warn and end that line."""
        if not self.path:
            return
        try:
            self._file = open(self.path, "ab")  # noqa: SIM115 - `stop` closes it
            status = os.fstat(self._file.fileno())
            self._is_regular = stat.S_ISREG(status.st_mode)
            if self._is_regular and status.st_size and _ends_in_a_line(self.path):
                self.counts["incomplete_lines"] += 1
                logger.warning("%s ends within a line, probably after a crash; it may get duplicate records", self.path)
                self._file.write(b"\n")
        except OSError as error:
            raise BadSettings({"file": f"cannot write {self.path}: {error.strerror}"}) from None

    def keeps_history(self, topic: str) -> bool:
        del topic
        return True

    def put(self, records: Sequence[SinkRecord]) -> None:
        lines = []
        bad = {}
        for index, record in enumerate(records):
            try:
                lines.append(self._line(record.value, record.value_schema) + b"\n")
            except (ConversionFailed, TransformFailed, UnicodeEncodeError, RecursionError) as error:
                bad[index] = str(error)
        if bad:
            raise BadRecords(bad)
        if self._was_moved():
            self.flush({})
            self.stop()
            self.start()
        file = self._file or sys.stdout.buffer
        file.write(b"".join(lines))  # one write, so that the lines of several tasks do not mix
        file.flush()

    def flush(self, written: Offsets) -> Offsets:
        if self._file is not None and self._is_regular:
            sync_file(self._file.fileno())
        return written

    def stop(self) -> None:
        if self._file is not None:
            self._file.close()

    def _was_moved(self) -> bool:
        """Return whether the open output file was rotated or deleted, so that its path must be opened again."""
        if self._file is None or not self.path or not self._is_regular:
            return False
        try:
            return not os.path.samestat(os.stat(self.path), os.fstat(self._file.fileno()))
        except FileNotFoundError:
            return True

    def _line(self, value: Any, schema: Schema | None) -> bytes:
        if self.form == "json":
            return to_json(value, True, schema)
        return value if isinstance(value, bytes) else java_text(value, schema).encode()


def _ends_in_a_line(path: str) -> bool:
    """Return whether a file's last line lacks its newline."""
    try:
        with open(path, "rb") as file:
            file.seek(-1, os.SEEK_END)
            return file.read(1) != b"\n"
    except PermissionError:
        return False  # a write-only file cannot be checked


def java_text(value: Any, schema: Schema | None = None) -> str:
    """Format a value as Java's `toString` does in Kafka Connect.

    Java's output for times and maps depends on the JVM. Here, times are ISO 8601 and maps keep their order.
    """
    items = None if schema is None else schema.items
    if value is None:
        return "null"
    if isinstance(value, list | tuple):
        return f"[{', '.join(java_text(item, items) for item in value)}]"
    if not isinstance(value, dict):
        return value.isoformat() if isinstance(value, date | time) else scalar_text(value)
    if schema is None or schema.type != "struct":
        return f"{{{', '.join(f'{java_text(key)}={java_text(item, items)}' for key, item in value.items())}}}"
    fields = [(name, value[name], of) for name, of in schema.fields.items() if value.get(name) is not None]
    return f"Struct{{{','.join(f'{name}={java_text(item, of)}' for name, item, of in fields)}}}"
