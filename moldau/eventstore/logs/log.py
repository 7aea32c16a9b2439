"""The log interface that a store uses, implemented by a topic and by memory. Events are opaque bytes here."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple, Protocol

PAGE = 2000  # events per read of a stream
IMPORT_KEY = "moldau.import"  # the first member of an imported event's metadata

_IMPORTED = f'{{"{IMPORT_KEY}":'.encode()


class EncodedEvent(NamedTuple):
    """An event to be written: the name of its type, its JSON, and optional metadata as a JSON object."""

    type: str
    data: bytes
    metadata: bytes = b""


class StoredEvent(NamedTuple):
    """An event in the log. `id` is the id of its append, or empty."""

    stream: str
    version: int
    partition: int
    offset: int
    time_ms: int
    type: str
    id: str
    data: bytes
    metadata: bytes = b""

    @property
    def import_nonce(self) -> bytes:
        """The metadata of an imported event, or empty bytes for any other event.

        An import keeps the original timestamps, so only the metadata distinguishes two imports of the same event.
        """
        return self.metadata if self.metadata.startswith(_IMPORTED) else b""


class EventPage(NamedTuple):
    """Consecutive events of a partition. `next_offset` is the next offset to fetch.

    `end_offset` is after every acknowledged append. Some events before it may not be readable yet, because of an open
    transaction. `start_offset` is the log start offset.
    """

    events: Sequence[StoredEvent]
    next_offset: int
    end_offset: int
    start_offset: int = 0
    traces: Mapping[int, str] = MappingProxyType({})  # the traces of the appends, by offset
    transactional: Collection[int] = ()  # the offsets of the events that were written in Kafka transactions


class StreamQuery(NamedTuple):
    """A query for up to `limit` events of a stream, with `after < version <= upto`.

    It selects the oldest of these events, or the newest with `backwards`.

    If `id` is set, the query also looks for an earlier append with that id, anywhere in the stream.
    """

    stream: str
    after: int = 0
    upto: int | None = None
    limit: int = PAGE
    backwards: bool = False
    id: str = ""


class IdMatch(NamedTuple):
    """The version and offset of the last event that was appended with a given id."""

    version: int
    offset: int


class StreamPage(NamedTuple):
    """The result of a query. All fields describe the same moment.

    `events` are consecutive and in the requested order. There may be fewer than `limit`, but there is at least one if
    the log has any in the range. `version` is the stream's current version. A deleted stream has `DELETED_VERSION` and
    no events. `start_offset` is the log start offset. `end_offset` is after the stream's last event, and at most the
    high watermark.
    """

    events: Sequence[StoredEvent]
    version: int
    start_offset: int
    end_offset: int
    found: IdMatch | None = None
    history: int = 0  # increases whenever the log is found to have lost records; see `EventLog.history`

    @property
    def basis(self) -> object:
        """A token that changes when the log loses records or its start offset moves.

        While the token is unchanged, events that were read earlier are still in the log. The events of deleted streams
        are an exception.
        """
        return self.start_offset, self.history


class StreamWrite(NamedTuple):
    """Events for a stream that must be at version `expected`."""

    stream: str
    expected: int
    events: Sequence[EncodedEvent]


class Deletions(NamedTuple):
    """The streams that were deleted in an offset range up to `end_offset`, each with its deletion record."""

    streams: Mapping[str, StoredEvent]
    end_offset: int


def expectations(writes: Sequence[StreamWrite], checks: Mapping[str, int]) -> dict[str, int]:
    """Return the versions that streams must have before a commit."""
    expected: dict[str, int] = {}
    for stream, version, _ in writes:
        expected.setdefault(stream, version)
    return {**expected, **checks}


class EventLog(Protocol):
    """A log with a version per stream. Call `open` first."""

    partitions: int
    identity: str  # changes when the topic is recreated

    @property
    def history(self) -> int:
        """A counter of detected data losses.

        It increases whenever records that this client has seen disappear from the log. If it changes during a write to
        an existing stream, the write raises HistoryChanged.
        """

    @property
    def interruptions(self) -> int:
        """A counter of broken connections and leader changes. While it stays the same, no records were lost."""

    @property
    def removes_deleted(self) -> bool:
        """Whether the events of deleted streams are removed, and not only hidden."""

    async def open(self) -> None:
        """Create the log if it does not exist. Raises StoreError if it cannot hold events."""

    async def append(self, stream: str, events: Sequence[EncodedEvent], expected: int, id: str, trace: str = "") -> int:
        """Append events atomically to a stream at version `expected`, and return the first offset.

        A retry with the same `id` is safe. Raise Conflict if the stream has another version. A conflict can also follow
        a successful append whose response was lost, so the caller should then look for the id.
        """

    async def commit(
        self, writes: Sequence[StreamWrite], checks: Mapping[str, int], id: str, trace: str = ""
    ) -> Mapping[int, int]:
        """Append to several streams atomically, provided that each stream in `checks` has the given version.

        The last write must be the receipt, the record that proves the commit. A stream that gets a deletion marker must
        also be in `checks`. Return the offset after the events for each written partition.

        If a response is lost, a successful commit can raise Conflict. After a Conflict, the caller should therefore
        look for the receipt.
        """

    async def read_streams(self, queries: Sequence[StreamQuery]) -> Sequence[StreamPage]:
        """Return a page for each query. The streams must share a partition, and are read in order.

        The pages contain everything that was acknowledged before the call, and nothing that may still be lost or
        aborted. If an open transaction has written to one of the streams, the call waits for that transaction to end.
        """

    async def fetch(self, partition: int, offset: int, wait_s: float = 0) -> EventPage:
        """Return a page of events and receipts from `offset`, with at least one record if any exists.

        Pass `wait_s` only to a log that `fork` has returned, because a long poll would block other callers.
        """

    async def deleted_since(self, partition: int, offset: int) -> Deletions:
        """Return the streams that were deleted at `offset` or later. `fetch` does not hide their events."""

    async def end(self, partition: int) -> int:
        """Return the offset after the last readable event."""

    def fork(self) -> EventLog:
        """Return a separate handle whose long polls block no other caller. The caller must close it."""

    def sibling(self, suffix: str, *, retention_ms: int = -1, create: bool = True) -> EventLog:
        """Return the log `TOPIC-suffix`, with the same number of partitions. The caller must open and close it.

        Without `create`, opening raises NotFound if it does not exist.
        """

    def partition_of(self, stream: str) -> int:
        """Return the partition that holds a stream."""

    async def close(self) -> None: ...
