"""Saves the progress of a rebuild in the topic `APP-rebuild-checkpoint`, so that it can resume after a crash.

Each checkpoint is a full copy of the rebuild's state. The state is serialized as pages, which are split into pieces
that fit in a record. Several processes may write at once, so each key starts with the checkpoint's random id:

    id + "+"    a piece of a page
    id + "."    the last piece of a page
    id + "!"    a `CheckpointEnd`, as JSON

An incomplete checkpoint is ignored. The format of the pages may change, because each release reads only its own
checkpoints.
"""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Iterable, Iterator

import msgspec

from moldau.core.base.decoding import prepared
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.streams.editing.manifest import checkpoint_topic
from moldau.streams.editing.storage import ProgramStorage, whole_topic

_PIECE = b"+"
_LAST_PIECE = b"."
_END = b"!"
_PIECE_BYTES = 1 << 18


class CheckpointEnd(msgspec.Struct):
    """The last record of a checkpoint, which marks it as complete.

    `identity` is a digest of what is rebuilt. `is_settled` is true if the program had no work left when this rebuild
    began: no unread records in its repartition topics, and no earlier unfinished rebuild.
    """

    identity: str
    is_settled: bool
    pieces: int = 0


class Checkpoints:
    """Reads and writes the checkpoints of a rebuild.

    `latest` is the newest complete checkpoint at the time when this object was created.
    """

    def __init__(self, app: str, storage: ProgramStorage) -> None:
        """Find the newest complete checkpoint from which a rebuild of a stream program's state can resume."""
        self.topic = checkpoint_topic(app)
        self._storage = storage
        self.latest: CheckpointEnd | None = None
        self._latest_id = b""
        pieces = Counter[bytes]()
        for checkpoint_id, kind, value in self._records():
            if kind != _END:
                pieces[checkpoint_id] += 1
            elif (end := msgspec.json.decode(value, type=prepared(CheckpointEnd))).pieces == pieces[checkpoint_id]:
                self.latest = end
                self._latest_id = checkpoint_id

    def pages(self) -> Iterator[bytes]:
        """Yield the pages of the latest checkpoint.

        Raise KafkaError if the checkpoint was deleted meanwhile. The program then retries its start.
        """
        page = []
        count = 0
        for checkpoint_id, kind, value in self._records():
            if checkpoint_id == self._latest_id and kind != _END:
                page.append(value)
                count += 1
                if kind == _LAST_PIECE:
                    yield b"".join(page)
                    page = []
        if self.latest is None or count != self.latest.pieces:
            raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE, f"the checkpoint in {self.topic} was replaced")

    def save(self, pages: Iterable[bytes], end: CheckpointEnd) -> None:
        """Replace the stored checkpoint."""
        self._storage.replace_records(self.topic, _records_of(uuid.uuid4().bytes, pages, end))

    def _records(self) -> Iterator[tuple[bytes, bytes, bytes]]:
        """Yield the checkpoint id, the kind and the value of each record in the topic."""
        ranges = whole_topic(self._storage, self.topic) if self._storage.existing([self.topic]) else {}
        for chunk in self._storage.read(ranges):
            for key, value in zip(chunk.records.keys.fill_null(b""), chunk.records.values, strict=True):
                yield key[:-1], key[-1:], value or b""


def _records_of(checkpoint_id: bytes, pages: Iterable[bytes], end: CheckpointEnd) -> Iterator[tuple[bytes, bytes]]:
    """Split the pages of a checkpoint into keys and values, and yield the end record last."""
    for page in pages:
        for start in range(0, len(page), _PIECE_BYTES):
            end.pieces += 1
            stop = start + _PIECE_BYTES
            yield checkpoint_id + (_PIECE if stop < len(page) else _LAST_PIECE), page[start:stop]
    yield checkpoint_id + _END, msgspec.json.encode(end)
