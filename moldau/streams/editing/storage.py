"""What checking and rebuilding a program need from a cluster, or from a test driver's topics."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

from moldau.streams.columnar.records import RecordColumns
from moldau.streams.editing.manifest import Manifest
from moldau.streams.engine.engine import Partition
from moldau.streams.engine.error_handling import Headers
from moldau.streams.engine.frontiers import Frontiers
from moldau.streams.engine.topic_formats import SchemaIds


class TaskProgress(NamedTuple):
    """A committed offset and its metadata. `start`: the offset at which the partition's streams have started."""

    offset: int
    times: str
    frontiers: Frontiers
    start: int = 0
    is_foreign: bool = False  # another client has committed it


class TopicExtent(NamedTuple):
    """A topic's id, and the offsets that each of its partitions holds."""

    id: str
    partitions: list[range]


class Chunk(NamedTuple):
    """Committed records of a partition, up to the offset `end`. `has_gap`: compaction has removed some of them."""

    place: Partition
    records: RecordColumns
    end: int
    has_gap: bool = False


class ProgramStorage(Protocol):
    def manifest(self) -> Manifest | None: ...

    def save(self, manifest: Manifest) -> None: ...

    def routed_topics(self) -> set[str]:
        """The topics that routes without declared topics have chosen so far."""

    def progress(self, *, stable: bool = False) -> dict[Partition, TaskProgress]:
        """`stable` waits for open transactions, as every call does during `exclusive`."""

    def topic_id(self, topic: str) -> str:
        """Empty for a topic that does not exist."""

    def has_records(self, topic: str) -> bool:
        """Whether it holds a committed record."""

    def existing(self, topics: Collection[str]) -> set[str]: ...

    def extent(self, topic: str) -> TopicExtent:
        """A topic that does not exist has no partitions."""

    def is_only_compacted(self, topic: str) -> bool:
        """Whether it keeps the latest record of every key, whatever its log start offsets are."""

    def read(self, ranges: Mapping[Partition, range], *, transactional: bool = False) -> Iterator[Chunk]:
        """`transactional`: skip the records that no stream program can have written."""

    def read_output(self, topic: str) -> Iterator[tuple[Chunk, bool]]:
        """Yield the records of an output topic, and whether this program has written them."""

    def replace_records(self, topic: str, records: Iterable[tuple[bytes, bytes]]) -> None:
        """Append keys and values to a topic with one partition, and delete its earlier records. Log a failure."""

    def delete_topic(self, topic: str) -> None:
        """Delete a topic if it exists."""

    def is_running(self) -> bool:
        """Return whether a process of the program runs. A rebuild does not count."""

    def fetch_schemas(self, ids: SchemaIds) -> None: ...

    def partition_counts(self, replaced: Collection[str]) -> dict[str, int]:
        """The partitions of the program's topics once `replaced` are created again. Changes nothing."""

    def exclusive(self, is_needed: Callable[[], bool]) -> AbstractContextManager[None]:
        """Keeps the program's other processes from running, unless `is_needed` turns false while it waits."""

    def require_rights(self, outputs: Collection[str], replaced: Collection[str]) -> None:
        """Raise unless the outputs may be read and written, and the internal topics deleted and created."""

    def has_rights(self, outputs: Collection[str], replaced: Collection[str]) -> bool:
        """Return whether `require_rights` would pass."""

    def open_writer(self, topics: Collection[str]) -> None:
        """Prepare `write` for these topics, during `exclusive`. That aborts what a killed rebuild has left open."""

    def replace_topics(self, topics: Collection[str]) -> None:
        """Delete these internal topics, and create all that the program lacks."""

    def write(
        self,
        topic: str,
        key: bytes | None,
        value: bytes | None,
        time: int | None,
        partition: int,
        headers: Headers | None,
    ) -> None:
        """The record is committed by `finish` at the latest."""

    def finish(self, manifest: Manifest, progress: Mapping[Partition, TaskProgress]) -> None:
        """Store the manifest and the offsets atomically."""


def whole_topic(storage: ProgramStorage, topic: str) -> dict[Partition, range]:
    return {(topic, number): offsets for number, offsets in enumerate(storage.extent(topic).partitions)}
