"""The base classes of connectors. A worker creates a connector and calls its methods, one at a time.

A connector raises on any failure: the worker reports it, backs off, and starts a new instance from the stored offsets.
Converters and transactions are the worker's job.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, ClassVar

from moldau.connect.records import Offsets, Positions, SinkRecord, SourceBatch, TopicPartition
from moldau.connect.settings import BadSettings, declared, parse_settings
from moldau.worker.user_code import require_sync

if TYPE_CHECKING:
    from moldau.connect.converters.base import Converter


class BadRecords(Exception):
    """Records that the target will never accept. `reasons` is keyed by their index in the batch.

    Raise it before writing any record of the batch. If `errors.tolerance` allows, the worker skips them or sends them
    to the dead letter queue, and passes the rest to `put` again.
    """

    def __init__(self, reasons: Mapping[int, str]) -> None:
        super().__init__("; ".join(f"record {index}: {why}" for index, why in reasons.items()))
        self.reasons = dict(reasons)


class Connector:
    """The common base of sources and sinks.

    Initialize in `start`, not `__init__`: a connector is also instantiated just to validate its settings.
    """

    version: ClassVar[str] = "1"
    once = False  # the worker exits at the end of the input, so emit anything that is held back
    previewing = False  # `moldau connect preview` runs it: read a few records, and create or change nothing

    def __init__(self, name: str, settings: Mapping[str, str]) -> None:
        """Raises BadSettings."""
        _require_plain_methods(type(self))
        self.name = name
        self.settings: Mapping[str, Any] = parse_settings(declared(type(self)), settings, type(self).__name__)
        self.counts: Counter[str] = Counter()  # exported as metrics: self.counts["unparsed_lines"] += 1
        self.check()

    @cached_property
    def gauges(self) -> dict[str, float]:
        """Metrics that also fall: `self.gauges["slot_lag_bytes"] = lag`."""
        return {}

    def check(self) -> None:
        """Raise BadSettings for an invalid combination of settings. Do not open anything or block here."""

    def stop(self) -> None:
        """Release all resources. Called once, even if `start` failed."""

    def interrupt(self) -> None:
        """Cancel the call that is blocked, so that it raises. The only method that is called from another thread.

        Called repeatedly while a task does not end after it was asked to stop.
        """


class TaskResource(ABC):
    """What a source keeps open for as long as its task runs, such as a listening socket and the records it received.

    The worker opens it before it contacts a broker, and passes it to every instance of the source. Thread-safe.
    Internal, like `open_resource`, `resource` and `wants_commit`: they are for the built-in listeners, and may change.
    """

    is_paused: Callable[[], bool] = staticmethod(lambda: False)  # set by the worker

    @property
    @abstractmethod
    def holds_records(self) -> bool:
        """After `drain`, the task keeps polling and committing until this is False."""

    @abstractmethod
    def drain(self) -> None:
        """The task is stopping: accept nothing new. Must not block, and may be called again."""

    @abstractmethod
    def await_drained(self) -> None:
        """After `drain`, wait briefly until it holds a record or none can arrive."""

    @abstractmethod
    def close(self) -> None:
        """Release everything, committed or not. May be called again."""


class SourceConnector(Connector, ABC):
    """Reads records from an external system."""

    gives_same_keys = False  # all batches are `SameKeyRecords`; this implies `prefers_bulk`
    prefers_bulk = False  # use the bulk producer, which is faster but restarts the source after any error
    loss_events: ClassVar[Mapping[str, str]] = {}  # the counters of input that is not stored, each with its cause
    gives_log_keys = False  # a key names only a file or sender, so sinks must not use it as the record's id
    fixed_schemas = False  # set by the worker: a registry checks schemas, so they must not depend on the values
    record_bytes: int | None = None  # set by the worker: room for a key and a value in `split_topic`, if it is small
    later_removed: Collection[str] = ()  # set by the worker: the fields that transforms drop or mask by name
    node: str | None = None  # set by the worker: the setting `node`, for sources that add it to their records
    share: Mapping[str, str] = {}  # set by the worker: this task's element of what `divide` returned
    divide_interval_s: float | None = None  # how often the worker calls `divide` again; None: never
    # Set by the worker if no transform needs decoded records: the key and value converters. A source that can write
    # their bytes faster by itself returns `EncodedRecords`, or `EncodedSameKeyRecords` if it `gives_same_keys`.
    converters: tuple[Converter, Converter] | None = None
    resource: TaskResource | None = None  # set by the worker: what `open_resource` returned for this task

    def open_resource(self) -> TaskResource | None:
        """Open what must outlive the task's restarts. Called once per task, on an instance that is not started."""
        return None

    @property
    def wants_commit(self) -> bool:
        """Whether to commit now instead of at the end of the interval, for example because a sender waits."""
        return False

    def divide(self, tasks_max: int) -> Sequence[Mapping[str, str]]:
        """Divide the work into 1 to `tasks_max` shares, one per task. No source partition may be in two of them.

        Called between `__init__` and `stop` of an instance that is not started, and may query the source. When the
        result changes, the worker fences all tasks and starts new ones.
        """
        del tasks_max
        return [{}]

    @property
    def split_topic(self) -> str | None:
        """The topic of a source that keeps its records within `record_bytes`; None if it cannot."""
        return None

    @abstractmethod
    def start(self, positions: Positions) -> None:
        """Open the source and resume from `positions`, which is empty at the first start."""

    @abstractmethod
    def poll(self, wait_s: float) -> SourceBatch | None:
        """Return the next batch as soon as there is one, or None after `wait_s` seconds.

        The next call may come before the batch is committed. If the commit fails, a new instance reads it again.
        """

    def committed(self, positions: Positions) -> None:
        """Everything before `positions` is committed. For sources that delete or acknowledge what was read."""
        del positions


class SinkConnector(Connector, ABC):
    """Writes records to an external system."""

    takes_rows = False  # prefers RowRecords, which the worker passes when it can
    exact_numbers = False  # whether a JSON number comes as a Decimal if a float would change its digits
    reads_log_keys = False  # whether a log line must stay recognizable after this sink's transforms
    stores_offsets = False  # whether `put` stores offsets with the data, so that a restart repeats no record

    # Set by the worker.
    skips_bad_records = True  # False: the first bad record fails the task, so BadRecords need not name the others
    has_dead_letter_topic = False  # whether the records that it skips are kept
    reads_one_topic = False  # whether a partition and an offset identify a record
    topic_ids: Mapping[str, str] = {}  # by name, before `open`: a stored offset is valid only for the same id

    @abstractmethod
    def start(self) -> None:
        """Open the target."""

    def open(self, partitions: Sequence[TopicPartition]) -> Offsets:
        """These partitions were assigned.

        A sink that stores offsets with its data returns them, and gets each record exactly once. Other partitions
        resume at the consumer group's offsets, so some records are redelivered after a failure.
        """
        del partitions
        return {}

    def change_offsets(self, offsets: Mapping[TopicPartition, int | None] | None) -> None:
        """Alter the offsets of this stopped sink; None resets them.

        Implement it only if the sink stores offsets in the target system. Called between `start` and `stop`, before the
        consumer group's offsets are changed.
        """
        del offsets

    @abstractmethod
    def put(self, records: Sequence[SinkRecord]) -> None:
        """Write records, which are in order per partition. Raises BadRecords for those that can never be written."""

    def begin_put(self, records: Sequence[SinkRecord]) -> Callable[[], None]:
        """`put` in two steps, so that the target works while the worker fetches the next records.

        Send the records here, and wait for the response in the returned function. Both may raise what `put` raises. The
        worker calls that function before any other method except `stop`.
        """
        self.put(records)
        return _nothing_pending

    def flush(self, written: Offsets) -> Offsets:
        """Flush pending writes and return the offsets that are safe to commit. `written` covers all records put.

        The default suits a `put` whose records are durable when it returns.
        """
        return written

    def close(self, partitions: Sequence[TopicPartition]) -> None:
        """These partitions were revoked. `flush` was called just before, unless they were already reassigned."""
        del partitions


def _nothing_pending() -> None:
    """Nothing is pending after a synchronous `put`."""


_METHODS = (
    *("check", "start", "stop", "interrupt", "divide", "open_resource", "poll", "committed"),
    *("open", "change_offsets", "put", "begin_put", "flush", "close"),
)


def _require_plain_methods(kind: type[Connector]) -> None:
    """Nothing would await an `async def put`, and its records would be committed as written. Raises BadSettings."""
    base = SinkConnector if issubclass(kind, SinkConnector) else SourceConnector
    for name in _METHODS:
        if hasattr(base, name) and hasattr(kind, name):
            try:
                require_sync(getattr(kind, name), f"{kind.__name__}.{name}")
            except TypeError as error:
                raise BadSettings({"connector.class": str(error)}) from None
