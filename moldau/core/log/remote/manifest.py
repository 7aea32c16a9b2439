"""The format of the bucket (docs/internals/tiered-storage.md). Pure.

    cluster.json                                     the cluster that may write
    topics/<topic>/<topic id>/<partition>/
        manifest.json                                the segments; written conditionally
        abandoned-<generation>-<revision>/           the manifest before a takeover shortened it
        <base offset>-<generation>-<leader epoch>-<random>/
            index.json                               the chunks, and the aborted transactions
            producers.snapshot                       the producer state at the segment's end, in Kafka's format
            00000000000000000042.log                 a chunk: whole batches, as in the local segment
        <offset>-<generation>-<leader epoch>-<random>/
            streams-000000.run                       a piece of one file of an event topic's stream index

Objects other than the two JSON files at the top never change, and count only once a manifest lists their folder.
"""

from __future__ import annotations

from bisect import bisect_right
from operator import attrgetter, itemgetter
from typing import TypeVar

import msgspec
from google_crc32c import value as crc32c

from moldau.core.base.documents import load_struct
from moldau.core.log.file_names import LOG_SUFFIX, segment_file
from moldau.core.log.producer_state.transaction_index import AbortedTransaction
from moldau.core.log.remote.object_store import DamagedObject

T = TypeVar("T")

FORMAT = 1
TOPICS = "topics"
CLAIM = "cluster.json"
MANIFEST = "manifest.json"
ABANDONED = "abandoned-"
INDEX = "index.json"
PRODUCERS = "producers.snapshot"


class Claim(msgspec.Struct, frozen=True):
    """The owner of the prefix. `generation` rises at each takeover; `replaces` is the token of the previous claim.

    `key_checks` has an unused data key for each master key that was used, which only that key can unwrap.
    `confirmed`: the owner's active controller has seen it, so this is the cluster's store and not one node's.
    `stamp`: the time that it last wrote here, which a copy of the cluster from before does not know.
    """

    cluster_id: str
    generation: int
    replaces: str
    encrypted: bool
    key_checks: tuple[str, ...] = ()
    confirmed: bool = False
    stamp: int = 0

    @property
    def token(self) -> str:
        """What an operator sets to take the prefix over."""
        return f"{self.cluster_id}.{self.generation}"


class RemoteSegment(msgspec.Struct, frozen=True, gc=False):
    """The records from `base_offset` to before `end_offset`.

    `anchor` identifies the last batch; 0 if unknown. `producers_of` is the id of the topic whose producer state is
    stored; empty if there is none. `key` is the wrapped data key; empty if the objects are not encrypted.
    `marker_end` and `marker_anchor` are those of the last marker of its transactions, if that is in a later segment.
    """

    name: str
    base_offset: int
    end_offset: int
    size: int
    max_timestamp: int
    uploaded_ms: int
    index_crc32c: int
    anchor: int = 0
    producers_of: str = ""
    key: str = ""
    marker_end: int = 0
    marker_anchor: int = 0


class RemoteRun(msgspec.Struct, frozen=True):
    """A file of the stream index, for the offsets from `base_offset` to before `end_offset`.

    It may lack entries below `floor`. `checksums` has the CRC-32C of each piece, and `key` is as for a segment.
    """

    name: str
    base_offset: int
    end_offset: int
    floor: int
    size: int
    checksums: tuple[int, ...]
    key: str = ""


class IndexCopy(msgspec.Struct, frozen=True):
    """The stream index of a topic id, as consecutive runs from offset 0. `leader_epoch` is that of its last record."""

    topic_id: str
    leader_epoch: int
    runs: tuple[RemoteRun, ...]

    @property
    def end_offset(self) -> int:
        return self.runs[-1].end_offset


class Manifest(msgspec.Struct, frozen=True):
    """One partition. Its segments are consecutive, and the first one contains `start_offset`.

    `generation` and `leader_epoch` are those of its writer. `epochs` has each leader epoch with its start offset.
    `kept` names folders that are not part of the log, but are never deleted before the topic. `stream_indexes` are
    in the order of their ends, and may share runs. `used_by` is the id of the topic whose log has committed a record,
    which shows the loss of that log even before its first upload.
    """

    topic: str
    partitions: int
    configs: dict[str, str]
    generation: int = 0
    leader_epoch: int = 0
    revision: int = 0
    start_offset: int = 0
    epochs: tuple[tuple[int, int], ...] = ()
    segments: tuple[RemoteSegment, ...] = ()
    kept: tuple[str, ...] = ()
    stream_indexes: tuple[IndexCopy, ...] = ()
    tenant: str = ""  # whose topic it is
    tiered_at: int = 0  # the log's end at the first manifest: earlier deletions of streams precede the upload
    used_by: str = ""

    @property
    def runs(self) -> list[RemoteRun]:
        """Those of all copies of the stream index, each once."""
        return list({run.name: run for copy in self.stream_indexes for run in copy.runs}.values())

    @property
    def end_offset(self) -> int:
        return self.segments[-1].end_offset if self.segments else self.start_offset

    def position_of(self, offset: int) -> int:
        """The number of segments that end at or before `offset`."""
        return bisect_right(self.segments, offset, key=attrgetter("end_offset"))

    def epoch_at(self, offset: int) -> int:
        """The leader epoch of a record, or -1."""
        following = bisect_right(self.epochs, offset, key=itemgetter(1))
        return self.epochs[following - 1][0] if following else -1


class Chunk(msgspec.Struct, frozen=True, gc=False):
    """One object of batches. `size` and `crc32c` are those before encryption."""

    base_offset: int
    end_offset: int
    size: int
    max_timestamp: int
    crc32c: int

    @property
    def name(self) -> str:
        return segment_file(self.base_offset, LOG_SUFFIX)


class SegmentIndex(msgspec.Struct, frozen=True):
    """`aborted`: each aborted transaction with a record or its marker in the segment, in the order of the markers."""

    chunks: tuple[Chunk, ...]
    aborted: tuple[AbortedTransaction, ...]

    def position_of(self, offset: int) -> int:
        """The number of chunks that end at or before `offset`."""
        return bisect_right(self.chunks, offset, key=attrgetter("end_offset"))


class _Envelope(msgspec.Struct):
    format: int
    crc32c: int
    content: msgspec.Raw


def partition_path(topic_folder: str, partition: int) -> str:
    """`topic_folder` is TOPIC/ID."""
    return f"{TOPICS}/{topic_folder}/{partition}"


def segment_name(base_offset: int, generation: int, leader_epoch: int, unique: bytes) -> str:
    return f"{base_offset:020d}-{generation}-{leader_epoch}-{unique.hex()}"


def run_piece(number: int) -> str:
    return f"streams-{number:06d}.run"


def writer_of(name: str) -> tuple[int, int] | None:
    """The generation and leader epoch in the name of a segment; None for another name."""
    parts = name.split("-")
    return (int(parts[1]), int(parts[2])) if len(parts) == 4 and "".join(parts[:3]).isdecimal() and all(parts) else None


def encode(content: Claim | Manifest) -> bytes:
    """JSON with the format's version, and a checksum of the content's text."""
    text = msgspec.json.encode(content)
    return msgspec.json.encode(_Envelope(FORMAT, crc32c(text), msgspec.Raw(text))) + b"\n"


def decode(data: bytes, kind: type[T], key: str) -> T:
    """The reverse of `encode`. Raises DamagedObject."""
    envelope = decode_json(data, _Envelope, key)
    if envelope.format != FORMAT:
        raise DamagedObject(f"{key} has format {envelope.format}, but this release reads {FORMAT}: upgrade it")
    if crc32c(bytes(envelope.content)) != envelope.crc32c:
        raise DamagedObject(f"{key} does not match its checksum: restore an earlier version of it")
    return decode_json(bytes(envelope.content), kind, key)


def decode_json(data: bytes, kind: type[T], key: str) -> T:
    """Decode JSON that has no envelope, such as a segment's index. Raise DamagedObject if it is invalid."""
    try:
        return load_struct(data, kind)
    except ValueError as error:
        raise DamagedObject(f"{key} cannot be read ({error}): restore an earlier version of it") from None
