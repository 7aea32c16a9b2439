"""The FileStreamSource connector: the lines of files that grow and rotate, as text or parsed.

    files -> Follower -> blocks of bytes -> lines or events -> parser -> batches of records

Source offsets are per generation, in a format that extends Kafka Connect's:

    {"filename": "/var/log/app.log", "generation": "803-1f4-1024-5f2e..."}
    {"position": 4096, "line": 4000, "check": 2839465, "seen": 1795000000000}

`"closed": true` is added when the content is gone and needs no further warning. A connector that finds no line at its
first start stores {"started": true} and {"seen": ...}, so that the next start reads the rotations made since then.
"""

from __future__ import annotations

import logging
import os
import re
import time
import zlib
from collections import deque
from collections.abc import Sequence
from typing import Any

from moldau.connect.connector import SourceConnector
from moldau.connect.files import oversized
from moldau.connect.files.file_system import OsLogFiles
from moldau.connect.files.follower import MAX_OPEN_FILES, FileFollower
from moldau.connect.files.globs import alternatives, is_pattern, rejoin_braces
from moldau.connect.files.multiline import MultilineAssembler, lines_of
from moldau.connect.files.positions import CHECKSUM_BYTES, FilePosition, LineBlock
from moldau.connect.parsing.settings import ParserSettings
from moldau.connect.parsing.values import ValueParser
from moldau.connect.records import TOPIC_NAME, Positions, SameKeyRecords, SourceBatch, SourceRecord
from moldau.connect.settings import BadSettings, Setting
from moldau.core.base.file_descriptors import soft_limit

logger = logging.getLogger("moldau.connect")

_HEAD = 1024
_LOOK_S = 0.05
_LOOK_SHARE = 20  # scanning takes at most one part in this many of the time


class FileSource(ParserSettings, SourceConnector):
    """The lines of text files, with the file's path as the key."""

    file = Setting("file", list[str], doc="Files, folders and patterns such as /var/log/**/*.log, separated by commas.")
    topic = Setting("topic", str, doc="The topic that gets the lines.")
    batch_size = Setting("batch.size", int, 2000, least=1, doc="The maximum number of records in a batch.")
    encoding = Setting("encoding", str, "UTF-8", doc="The encoding of files without a byte order mark.")
    begins = Setting("multiline.start", str, None, doc="A regular expression that matches a record's first line.")
    wait_ms = Setting("multiline.wait.ms", int, 1000, least=0, doc="How long a record waits for its next line.")
    most_files = Setting("files.max", int, MAX_OPEN_FILES, least=1, doc="The maximum number of open files.")
    most_bytes = Setting(
        "record.max.bytes",
        int,
        oversized.MAX_VALUE_BYTES,
        least=8192,
        doc="A larger value is split into several records.",
    )
    gives_same_keys = True
    _follower: FileFollower | None = None

    @property
    def split_topic(self) -> str | None:
        """Lines that exceed the topic's limit are sent in pieces."""
        return self.topic

    @property
    def left_out(self) -> dict[str, str]:
        """The files that are not read, with the reason."""
        return {} if self._follower is None else self._follower.left_out.copy()

    def check(self) -> None:
        """Validate the topic, regular expressions, time zone, encoding and patterns."""
        problems = self.parser_problems()
        if not TOPIC_NAME.fullmatch(self.topic):
            problems["topic"] = (
                f"{self.topic!r} is not a valid topic name: use up to 249 letters, digits, '.', '_' and '-'"
            )
        try:
            re.compile(self.begins or "")
        except re.error as error:
            problems["multiline.start"] = f"invalid regular expression: {error}"
        try:
            _encoding(self.encoding)
        except (LookupError, ValueError):
            problems["encoding"] = f"unsupported encoding {self.encoding!r}; examples are UTF-8 and windows-1252"
        try:
            for path in rejoin_braces(self.file):
                alternatives(path)
        except ValueError as error:
            problems["file"] = str(error)
        if problems:
            raise BadSettings(problems)

    def start(self, positions: Positions) -> None:
        """Resume from the stored positions."""
        known, closed = {}, []
        for partition, at in positions:
            generation, key = partition.get("generation"), partition.get("filename")
            if isinstance(generation, str) and isinstance(key, str):
                start, end, check, seen_ms = (int(at.get(name) or 0) for name in ("line", "position", "check", "seen"))
                known[generation] = FilePosition(key, start, end, check, seen_ms)
                closed += [generation] if at.get("closed") else []
        ran_ms = max((int(at["seen"] or 0) for _, at in positions if "seen" in at), default=None)
        self._has_run = ran_ms is not None
        paths = self._paths()
        for path in paths:
            older = positions.get({"filename": path})
            if older is not None and all(position.key != path for position in known.values()):
                known.update(_from_kafka_connect_offset(path, int(older.get("position") or 0)))
        folders = [path for path in paths if os.path.isdir(path)]
        patterns = [path for path in paths if is_pattern(path) and not os.path.exists(path)]
        self._follower = FileFollower(
            OsLogFiles(),
            [path for path in paths if path not in folders and path not in patterns],
            folders,
            known,
            once=self.once,
            without=self._excluded_folders(),
            patterns=patterns,
            # The process needs descriptors for its connections and for other connectors, too.
            most_files=min(self.most_files, soft_limit() // 4),
            encoding=_encoding(self.encoding),
            closed=closed,
            ran_ms=ran_ms,
        )
        self._batches: deque[SourceBatch] = deque()
        self._left_out: set[str] = set()
        self._oversized: set[str] = set()  # files that were warned about
        self._look_s = 0.0  # the earliest time for the next scan
        self._scan_s = 0.0  # the CPU time of the last scan
        self._events = None if self.begins is None else MultilineAssembler(re.compile(self.begins), self.wait_ms)
        self._parse = None if self.parser is None else self.value_parser(self.counts)

    def poll(self, wait_s: float) -> SourceBatch | None:
        """A batch from one file. May exceed `wait_s` while a multiline record is incomplete."""
        deadline = time.monotonic() + wait_s
        while not self._batches:
            if self.once or time.monotonic() >= self._look_s:
                self._read(_now_ms())
            if not self._batches:
                now = time.monotonic()
                if now >= deadline and not (self._events and self._events.waiting):
                    return None
                time.sleep(max(0.0, min(max(_LOOK_S, self._look_s - now), max(deadline - now, _LOOK_S))))
        return self._batches.popleft()

    def stop(self) -> None:
        if self._follower is not None:
            self._follower.close()

    def _paths(self) -> list[str]:
        return [os.path.abspath(os.path.expanduser(path)) for path in rejoin_braces(self.file)]

    def _excluded_folders(self) -> list[str]:
        return []

    def _read(self, now_ms: int) -> None:
        assert self._follower is not None
        began = time.thread_time()
        blocks = self._follower.read(now_ms)
        # Scanning thousands of files is slow and always finds a line or two, so let more accumulate.
        # The cheaper of two scans counts, so that one garbage collection does not cause a long pause.
        previous_s, self._scan_s = self._scan_s, time.thread_time() - began
        pause_s = _LOOK_SHARE * min(previous_s, self._scan_s) if self._follower.is_scan_unproductive else 0.0
        self._look_s = time.monotonic() + (pause_s if pause_s > _LOOK_S else 0.0)
        if self._events is not None:
            blocks = [whole for block in blocks for whole in self._events.whole(block, now_ms)]
            blocks += self._events.overdue(now_ms)
        split = lines_of if self._events is None else self._events.split
        for block in blocks:
            for piece, texts in split(block, self.batch_size):
                records = self._records(piece, _printable(piece.key), texts, now_ms)
                self._batches.append(_batch(records, piece.generation, piece.position(now_ms)))
        held = () if self._events is None else self._events.generations
        for generation, at, closed in self._follower.take_closed_changes(held):
            self._batches.append(_batch([], generation, at, closed=closed))
        if not self._has_run and not blocks and not held:
            self._batches.append(SourceBatch([], {"started": True}, {"seen": now_ms}))
        self._has_run = True
        self._warn_of_left_out()
        for key, generation in self._follower.forgotten:
            self._batches.append(SourceBatch([], {"filename": _printable(key), "generation": generation}, None))
        self._follower.forgotten.clear()

    def _records(self, piece: LineBlock, key: str, texts: Sequence[str], now_ms: int) -> Sequence[SourceRecord]:
        values: Sequence[Any] = texts
        most = self._most_value_bytes(key)
        if self._parse is not None:
            values = self._values(self._parse, key, texts, now_ms)
        elif len(piece.data) * oversized.WORST_GROWTH > most:
            values = [part for text in texts for part in self._fitting(key, text, most)]
        return SameKeyRecords(self.topic, key, values)

    def _warn_of_left_out(self) -> None:
        assert self._follower is not None
        self._left_out &= self._follower.left_out.keys()
        for path in self._follower.left_out.keys() - self._left_out:
            self._left_out.add(path)
            logger.warning("%s: %s is not read: %s", self.name, _printable(path), self._follower.left_out[path])

    def _most_value_bytes(self, key: str) -> int:
        if self.record_bytes is None:
            return self.most_bytes
        return min(self.most_bytes, self.record_bytes - oversized.size_of(key))

    def _values(self, parse: ValueParser, file: str, texts: Sequence[str], now_ms: int) -> list[dict[str, Any]]:
        values = []
        most = self._most_value_bytes(file)
        short = most // 1024  # no line this short grows too large, even if nested JSON is flattened
        for text, value in zip(texts, parse.values(texts, {"file": file}, now_ms), strict=True):
            if len(text) <= short or oversized.size_of(value) <= most:
                values.append(value)
                continue
            self._note_oversized(file)
            kept = ("timestamp", "severity", "message", "file", "timestamp_missing")
            bare = {name: value[name] for name in kept if name in value} | {"message": ""}
            room = most - oversized.size_of(bare)
            values += [{**bare, "message": part} for part in oversized.pieces(text, room)]
        return values

    def _fitting(self, file: str, text: str, most: int) -> list[str]:
        parts = list(oversized.pieces(text, most))
        if len(parts) > 1:
            self._note_oversized(file)
        return parts

    def _note_oversized(self, file: str) -> None:
        self.counts["oversized_lines"] += 1
        if file not in self._oversized:
            self._oversized.add(file)
            limit = f"record.max.bytes={self.most_bytes}"
            if (most := self._most_value_bytes(file)) < self.most_bytes:
                limit = f"the {most} bytes that max.message.bytes of topic {self.topic} or of the producer allows"
            logger.warning(
                "%s: a line of %s exceeds %s; such lines are sent unparsed, in pieces if necessary",
                *(self.name, file, limit),
            )


def source_offset(generation: str, at: FilePosition) -> tuple[dict[str, Any], dict[str, Any]]:
    """The source partition and the offset that store a position."""
    partition = {"filename": _printable(at.key), "generation": generation}
    return partition, {"position": at.end, "line": at.start, "check": at.check, "seen": at.seen_ms}


def _batch(records: Sequence[SourceRecord], generation: str, at: FilePosition, *, closed: bool = False) -> SourceBatch:
    partition, position = source_offset(generation, at)
    return SourceBatch(records, partition, {**position, "closed": True} if closed else position)


def _from_kafka_connect_offset(path: str, end: int) -> dict[str, FilePosition]:
    """The position in a file that Kafka Connect has read up to `end`, if it is still that long."""
    try:
        with open(path, "rb") as file:
            found = os.fstat(file.fileno())
            head = file.read(min(end, _HEAD))
            start = max(0, end - CHECKSUM_BYTES)
            file.seek(start)
            data = file.read(end - start)
    except OSError:
        return {}
    if not data or found.st_size < end:
        return {}
    generation = f"{found.st_dev:x}-{found.st_ino:x}-{len(head)}-{zlib.crc32(head):08x}"
    return {generation: LineBlock(path, generation, data, start).position(_now_ms())}


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _encoding(name: str) -> str:
    """Raises LookupError, and ValueError for an encoding in which line feeds cannot be searched for."""
    found = {"utf-16": "utf-16-le", "utf-8-sig": "utf-8"}.get(name.lower().replace("_", "-"), name.lower())
    if "+\n".encode(found) not in (b"+\n", b"+\0\n\0", b"\0+\0\n"):
        raise ValueError(name)
    return found


def _printable(path: str) -> str:
    """The path as valid text, even if its bytes are not UTF-8."""
    return path.encode(errors="surrogateescape").decode(errors="backslashreplace")
