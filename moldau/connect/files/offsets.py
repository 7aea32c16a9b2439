"""The file source stores an offset for each generation of a file, which is its content from the first byte on.

The source partition is `{"filename": ..., "generation": ...}`, and the offset has the byte `"position"`.
`"closed": true` marks a generation that no longer exists. The source also resumes from offsets that Kafka Connect
stored in the same `offset.storage.topic`.

Implementation:
    {"filename": "/var/log/app.log", "generation": "803-1f4-1024-5f2e..."}
    {"position": 4096, "line": 4000, "check": 2839465, "seen": 1795000000000}

`"closed": true` is added when the content is gone and needs no further warning. A record that spans a rotation moves
two positions at once, but a batch has one: `"earlier"` then has the other, as JSON, until that is stored itself.
A CSV file's offset also has its `"header"`. Plain data has `"checksum"`, the CRC of its first `"checked"` bytes.
`"repeated_hour"` is the time of the file's last line in the hour that repeats at the end of summer time.
`"modified"` is the file's time when its first line was read: an older rotation with the same lines is another one.
`"searched"` is the time up to which all files had been found and stored: later rotations are read at the next start.

A connector that finds no line at its first start stores {"started": true} and {"seen": ...}, so that the next start
reads the rotations made since then. With read.from=end it always does, and adds `"skipping": true` until the end of
each file is stored.
"""

from __future__ import annotations

import os
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from moldau.connect.files.checksums import Checksum
from moldau.connect.files.generations import HEAD_BYTES
from moldau.connect.files.positions import CHECKSUM_BYTES, FilePosition, LineBlock
from moldau.connect.records import Positions, SourceBatch, SourceRecord

_STARTED = {"started": True}
_Earlier = dict[str, tuple[int, int, int, int]]


class LaterHeader(NamedTuple):
    """A header among the rows of a CSV file, as the text of a file without rows, and the position of its line."""

    start: int
    text: str


class StoredOffsets:
    """What earlier runs have stored. `paths` are looked up among Kafka Connect's offsets too."""

    def __init__(self, positions: Positions, paths: Sequence[str], now_ms: int) -> None:
        self.known: dict[str, FilePosition] = {}
        self.closed: list[str] = []
        self.headers: dict[str, str] = {}
        self.later_headers: dict[str, LaterHeader] = {}
        self.births: dict[str, int] = {}
        self.modified_ms: dict[str, int] = {}
        self.checksums: dict[str, Checksum] = {}
        self.repeated_hours: dict[str, int] = {}  # by key
        self.ran_ms = max(
            (int(at.get("searched", at["seen"]) or 0) for _, at in positions if "seen" in at), default=None
        )
        started = positions.get(_STARTED) or {}
        self.skipping_since_ms = int(started["seen"] or 0) if started.get("skipping") else None
        implied: dict[str, FilePosition] = {}
        for partition, at in positions:
            generation, key = partition.get("generation"), partition.get("filename")
            if isinstance(generation, str) and isinstance(key, str):
                start, end, check, seen_ms = (int(at.get(name) or 0) for name in ("line", "position", "check", "seen"))
                self.known[generation] = FilePosition(key, start, end, check, seen_ms)
                self.closed += [generation] if at.get("closed") else []
                if isinstance(header := at.get("header"), str):
                    self.headers[generation] = header
                if isinstance(header := at.get("later_header"), str):
                    self.later_headers[generation] = LaterHeader(int(at.get("later_header_start") or 0), header)
                if at.get("repeated_hour"):
                    self.repeated_hours[key] = max(int(at["repeated_hour"] or 0), self.repeated_hours.get(key, 0))
                if at.get("born"):
                    self.births[generation] = int(at["born"] or 0)
                if at.get("modified"):
                    self.modified_ms[generation] = int(at["modified"] or 0)
                if at.get("checked"):
                    self.checksums[generation] = Checksum(int(at["checked"] or 0), int(at.get("checksum") or 0))
                if isinstance(earlier := at.get("earlier"), str):
                    for name, numbers in msgspec.json.decode(earlier, type=_Earlier).items():
                        implied[name] = FilePosition(key, *numbers)
        # The positions that a crash has kept from being stored in their own partition.
        self.unstored = {
            name: at for name, at in implied.items() if name not in self.known or self.known[name].end < at.end
        }
        self.known |= self.unstored
        for path in paths:
            older = positions.get({"filename": path})
            if older is not None and all(position.key != path for position in self.known.values()):
                self.known.update(_from_kafka_connect_offset(path, int(older.get("position") or 0), now_ms))


def source_offset(generation: str, at: FilePosition) -> tuple[dict[str, Any], dict[str, Any]]:
    """The source partition and the offset that store a position."""
    partition = {"filename": printable(at.key), "generation": generation}
    return partition, {"position": at.end, "line": at.start, "check": at.check, "seen": at.seen_ms}


def batch_at(
    records: Sequence[SourceRecord], generation: str, at: FilePosition, *, closed: bool = False
) -> SourceBatch:
    partition, position = source_offset(generation, at)
    return SourceBatch(records, partition, {**position, "closed": True} if closed else position)


def batches_at(records: Sequence[SourceRecord], positions: Mapping[str, FilePosition]) -> Iterator[SourceBatch]:
    """Batches of which the first has the records and moves all `positions`, which are oldest first."""
    *names, last = positions
    partition, position = source_offset(last, positions[last])
    # The order of a file's generations is that of their times.
    earlier = {
        name: positions[name]._replace(seen_ms=min(positions[name].seen_ms, positions[last].seen_ms - age))
        for age, name in enumerate(reversed(names), 1)
    }
    if not earlier:
        yield SourceBatch(records, partition, position)
        return
    text = msgspec.json.encode({name: at[1:] for name, at in earlier.items()}).decode()
    yield SourceBatch(records, partition, {**position, "earlier": text})
    yield from (batch_at([], name, at) for name, at in earlier.items())
    yield SourceBatch([], partition, position)


def with_content(batch: SourceBatch, headers: Mapping[str, str], checksums: Mapping[str, Checksum]) -> SourceBatch:
    """The batch, with its generation's header and checksum in its offset."""
    generation = str(batch.partition.get("generation"))
    header, checksum = headers.get(generation), checksums.get(generation)
    if batch.position is None or not (header or checksum):
        return batch
    position = {**batch.position, "header": header} if header else dict(batch.position)
    if checksum:
        position["checked"], position["checksum"] = checksum
    return SourceBatch(batch.records, batch.partition, position)


def with_later_header(batch: SourceBatch, header_before: Callable[[str, int], LaterHeader | None]) -> SourceBatch:
    """The batch, with the further header that applies at its offset, if there is one."""
    position = batch.position or {}
    header = header_before(str(batch.partition.get("generation")), int(position.get("position") or 0))
    if header is None:
        return batch
    position = {**position, "later_header": header.text, "later_header_start": header.start}
    return SourceBatch(batch.records, batch.partition, position)


def with_times(batch: SourceBatch, **times: int | None) -> SourceBatch:
    """The batch, with those of the times that are known in its offset, if that is a file's."""
    if batch.position is None or "generation" not in batch.partition:
        return batch
    known = {name: time for name, time in times.items() if time is not None}
    return SourceBatch(batch.records, batch.partition, {**batch.position, **known})


def started_batch(now_ms: int, *, skipping: bool = False) -> SourceBatch:
    return SourceBatch([], _STARTED, {"seen": now_ms, "skipping": True} if skipping else {"seen": now_ms})


def removal_batch(key: str, generation: str) -> SourceBatch:
    return SourceBatch([], {"filename": printable(key), "generation": generation}, None)


def printable(path: str) -> str:
    """The path as valid text, even if its bytes are not UTF-8."""
    return path.encode(errors="surrogateescape").decode(errors="backslashreplace")


def _from_kafka_connect_offset(path: str, end: int, now_ms: int) -> dict[str, FilePosition]:
    """The position in a file that Kafka Connect has read up to `end`, if it is still that long."""
    try:
        with open(path, "rb") as file:
            found = os.fstat(file.fileno())
            head = file.read(min(end, HEAD_BYTES))
            start = max(0, end - CHECKSUM_BYTES)
            file.seek(start)
            data = file.read(end - start)
    except OSError:
        return {}
    if not data or found.st_size < end:
        return {}
    generation = f"{found.st_dev:x}-{found.st_ino:x}-{len(head)}-{zlib.crc32(head):08x}"
    return {generation: LineBlock(path, generation, data, start).position(now_ms)}
