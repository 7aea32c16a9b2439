"""What must hold for one tiered partition. It reads the bucket as plain JSON, without the product's code."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping
from typing import Any

from moldau.core.base.ids import uuid_text
from moldau.core.protocol.batch import RecordBatch
from tests.support.virtual_cluster.clients import TOPIC, Broken, Ledger

UNCOMMITTED_BYTES = 1000  # `retention.bytes` also counts the batches that producers are waiting for


class TieredLedger(Ledger):
    """One topic, from its creation to its deletion. `batches` has each batch as it was committed, by base offset."""

    def __init__(self, objects: Mapping[str, bytes]) -> None:
        super().__init__()
        self.batches: dict[int, bytes] = {}
        self.records: list[tuple[int, bytes | None]] = []  # timestamps and values, by offset; a marker has no value
        self.deletable_offset = 0  # the records below it were trimmed by a request, or have expired
        self.retention_ms = self.retention_bytes = -1
        self.expirations = 0
        self.is_deleted = False
        self._objects = objects

    @property
    def end_offset(self) -> int:
        return len(self.records)

    def note_committed(self, content: bytes) -> None:
        batch = RecordBatch(content)
        if batch.base_offset != self.end_offset:
            raise Broken(f"the committed log continues at offset {batch.base_offset} instead of {self.end_offset}")
        self.batches[batch.base_offset] = content
        self.records += [(each.timestamp, None if batch.is_control else each.value) for each in batch.records()]

    def forget_from(self, offset: int) -> None:
        """An unclean election has given up the records from this offset on."""
        self.batches = {base: content for base, content in self.batches.items() if base < offset}
        self.acknowledged = {key: value for key, value in self.acknowledged.items() if key[1] < offset}
        self.transactions = {key: (None, values) for key, (_, values) in self.transactions.items()}
        del self.records[offset:]

    # -- replicas

    def is_expired(self, start: int, end: int, wall_ms: int, more_bytes: int = 0) -> bool:
        """Whether retention deletes the records from `start` to before `end`."""
        if end > self.end_offset:
            return False
        left = more_bytes + sum(len(content) for base, content in self.batches.items() if base >= end)
        age_ms = wall_ms - max(timestamp for timestamp, _ in self.records[start:end])
        return 0 <= self.retention_bytes <= left or 0 <= self.retention_ms < age_ms

    def check_start(self, node: int, start: int, wall_ms: int) -> None:
        """A replica's log start offset is `start`. `wall_ms` is the time of the fastest clock."""
        if start <= self.deletable_offset:
            return
        if not self.is_expired(self.deletable_offset, start, wall_ms, UNCOMMITTED_BYTES):
            raise Broken(
                f"node {node} starts at {start}, but only offsets below {self.deletable_offset} may be deleted"
            )
        self.deletable_offset = start
        self.expirations += 1

    def check_uploaded(self, node: int, local_start: int) -> None:
        """A replica has no local records below `local_start`."""
        offset = self.deletable_offset
        for segment in self.segments():
            if segment["base_offset"] <= offset < segment["end_offset"]:
                is_newest = offset < local_start <= segment["end_offset"]  # the others were checked before
                if is_newest and not self.is_deleted and (missing := self._keys_of(segment) - self._objects.keys()):
                    raise Broken(f"the manifest lists missing objects: {sorted(missing)}")
                offset = segment["end_offset"]
        if offset < local_start and not self.is_deleted:
            raise Broken(
                f"node {node} has deleted offsets {offset} to {local_start - 1}, which are not in the manifest"
            )

    # -- the bucket

    @property
    def _path(self) -> str:
        return f"topics/{TOPIC}/{uuid_text(self.topic_id)}/0"

    def segments(self) -> list[Any]:
        manifest = self._objects.get(f"{self._path}/manifest.json")
        return [] if manifest is None else list(json.loads(manifest)["content"]["segments"])

    def _keys_of(self, segment: Any) -> set[str]:
        folder = f"{self._path}/{segment['name']}"
        chunks = json.loads(self._objects.get(f"{folder}/index.json", b'{"chunks": []}'))["chunks"]
        names = ["index.json", "producers.snapshot", *(f"{chunk['base_offset']:020}.log" for chunk in chunks)]
        return {f"{folder}/{name}" for name in names}

    def listed_keys(self) -> set[str]:
        """All that the bucket should hold of this topic."""
        return set() if self.is_deleted else {f"{self._path}/manifest.json"}.union(*map(self._keys_of, self.segments()))

    # -- clients

    def check_fetched(self, offset: int, batches: list[bytes], visible: list[bytes]) -> None:
        """A read_committed fetch at `offset` returned `batches`, of which a consumer shows the values `visible`."""
        for content in batches:
            batch = RecordBatch(content)
            if not batch.base_offset <= offset < batch.next_offset:
                raise Broken(f"a fetch continues at offset {batch.base_offset} instead of {offset}")
            if self.batches.get(batch.base_offset, content if self.is_deleted else None) != content:
                raise Broken(f"the batch that was fetched at offset {batch.base_offset} was not committed")
            offset = batch.next_offset
            for record in batch.records() if batch.is_transactional and not batch.is_control else ():
                name, number, _ = (record.value or b"").decode().split("/")
                is_committed, _ = self.transactions[name, int(number)]
                if is_committed is not None and is_committed != (record.value in visible):
                    problem = "a committed record is hidden" if is_committed else "an aborted record is visible"
                    raise Broken(f"{problem} at offset {record.offset}")

    def check_lookup(self, timestamp: int, found: int, end: int) -> None:
        """A search by time returned `found`, or -1, when the log was readable at least up to `end`."""
        matches = [offset for offset, (time_ms, _) in enumerate(self.records) if time_ms >= timestamp]
        skipped = [offset for offset in matches if self.deletable_offset <= offset < (end if found < 0 else found)]
        if skipped or (found >= 0 and found not in matches):
            raise Broken(f"the search for time {timestamp} returns offset {found}, and skips {skipped[:3]}")

    def check_acknowledged(self) -> None:
        """Each acknowledged record was committed at its offset, and no record that must be kept is there twice."""
        values = {offset: value for offset, (_, value) in enumerate(self.records) if value is not None}
        for (_, offset), value in self.acknowledged.items():
            if values.get(offset) != value:
                raise Broken(f"{value!r} was acknowledged at offset {offset}, which has {values.get(offset)!r}")
        present = set(values.values())
        for (name, number), (is_committed, written) in self.transactions.items():
            if is_committed and not present.issuperset(written):
                raise Broken(f"records of the committed transaction {number} of {name} are lost")
        kept = Counter(value for offset, value in values.items() if offset >= self.deletable_offset)
        if doubled := [value for value, count in kept.items() if count > 1]:
            raise Broken(f"these records are in the log twice: {doubled}")
