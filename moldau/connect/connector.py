"""What a connector is: a class with declared settings, made and driven by a worker.

All calls of one connector come one after the other. It raises whatever goes wrong: the worker reports it, waits, and
starts a new one from what is stored. Never here: topics, converters, transactions; a connector knows none of them.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, ClassVar

from moldau.connect.records import Offsets, Positions, SinkRecord, SourceBatch, TopicPartition
from moldau.connect.settings import BadSettings, declared, parse_settings
from moldau.worker.user_code import require_sync


class BadRecords(Exception):
    """Records that the target will never take: `reasons` by their index in what `put` was given.

    Raise it before any record of the batch is written. The worker drops these or keeps them in the dead-letter topic,
    if `errors.tolerance` says so, and gives the others to `put` again.
    """

    def __init__(self, reasons: Mapping[int, str]) -> None:
        super().__init__("; ".join(f"record {index}: {why}" for index, why in reasons.items()))
        self.reasons = dict(reasons)


class Connector:
    """What sources and sinks share.

    Write `start` and not `__init__`: a connector is also made to check its settings.
    """

    version: ClassVar[str] = "1"
    once = False  # whether the worker ends when there is nothing more: what waits for more is to come out then

    def __init__(self, name: str, settings: Mapping[str, str]) -> None:
        """Raises BadSettings."""
        _require_plain_methods(type(self))
        self.name = name
        self.settings: Mapping[str, Any] = parse_settings(declared(type(self)), settings, type(self).__name__)
        self.counts: Counter[str] = Counter()  # what is worth a metric: self.counts["unparsed_lines"] += 1
        self.check()

    def check(self) -> None:
        """Raise BadSettings where settings do not go together. Open nothing and wait for nothing here."""

    def stop(self) -> None:
        """Let go of everything. Called once, also where `start` failed."""

    def interrupt(self) -> None:
        """Cancel the call that is blocked, so that it raises. The only method that is called from another thread.

        Called repeatedly while a task does not end after it was asked to stop.
        """


class SourceConnector(Connector, ABC):
    """Reads somewhere, for topics."""

    gives_same_keys = False  # whether all its batches are `SameKeyRecords`, which a worker stores in fewer steps
    record_bytes: int | None = None  # set by the worker: room for a key and a value in `split_topic`, if it is small

    @property
    def split_topic(self) -> str | None:
        """The topic of a source that keeps its records within `record_bytes`; None if it cannot."""
        return None

    @abstractmethod
    def start(self, positions: Positions) -> None:
        """Open the source and go on from `positions`, which is empty at the very first start."""

    @abstractmethod
    def poll(self, wait_s: float) -> SourceBatch | None:
        """The next batch, as soon as there is one; None after `wait_s` seconds without any.

        The next call may come before the batch is stored. If that fails, a new connector starts before it.
        """

    def committed(self, positions: Positions) -> None:
        """Everything before `positions` is stored for good. For sources that delete or release what was read."""
        del positions


class SinkConnector(Connector, ABC):
    """Writes what stands in topics somewhere else."""

    takes_rows = False  # whether it is quicker with RowRecords, where the worker can make them
    exact_numbers = False  # whether a JSON number comes as a Decimal if a float would change its digits
    stores_offsets = False  # whether `put` stores offsets with the data, so that a restart repeats no record

    # Set by the worker.
    skips_bad_records = True  # False: the first bad record fails the task, so BadRecords need not name the others
    topic_ids: Mapping[str, str] = {}  # by name, before `open`: a stored offset is valid only for the same id

    @abstractmethod
    def start(self) -> None:
        """Open the target."""

    def open(self, partitions: Sequence[TopicPartition]) -> Offsets:
        """These partitions come from now on.

        A sink that keeps its offsets with its data returns them, and each record counts once. For what is not in the
        answer, the offsets of the consumer group hold: after a failure some records come again.
        """
        del partitions
        return {}

    def change_offsets(self, offsets: Mapping[TopicPartition, int | None] | None) -> None:
        """The user wants this stopped sink to go on elsewhere; None: from the start.

        Called between `start` and `stop`. Only a sink that keeps its offsets with its data has something to do here;
        those of the consumer group are changed after it.
        """
        del offsets

    @abstractmethod
    def put(self, records: Sequence[SinkRecord]) -> None:
        """Write records. Those of a partition come in their order. Raises BadRecords for what can never be written."""

    def begin_put(self, records: Sequence[SinkRecord]) -> Callable[[], None]:
        """`put` in two steps, for a target that works on while the worker reads the next records.

        Send the records here, and wait for the answer in the function that is returned. Both may raise what `put` does.
        The worker calls that function before it calls anything else of the sink but `stop`.
        """
        self.put(records)
        return _answered

    def flush(self, written: Offsets) -> Offsets:
        """Make durable what was put, and return how far it is; `written` is everything.

        The consumer group commits what comes back. As it is here, it fits a `put` after which the records are durable.
        """
        return written

    def close(self, partitions: Sequence[TopicPartition]) -> None:
        """These partitions come no more. `flush` was called just before, unless others have them already."""
        del partitions


def _answered() -> None:
    """For a `put` that waited for the answer."""


_METHODS = (
    *("check", "start", "stop", "interrupt", "poll", "committed"),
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
