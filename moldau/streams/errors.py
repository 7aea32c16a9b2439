"""Defines the errors of stream programs, and checks that the optional packages are installed."""

from __future__ import annotations

import os
from importlib.util import find_spec

from moldau.core.base.errors import MoldauError
from moldau.core.base.extras import install_command


class TaskFailed(MoldauError):
    """A record cannot be processed, so the program has stopped.

    The message gives the record's topic, partition and offset. To continue after such records, pass `errors="skip"` or
    `dead_letters` to `App.stream`.
    """


class KeysMoved(MoldauError):
    """An input topic has gained partitions, but the program relies on each key staying in its partition."""

    def __init__(self, topic: str, before: int, now: int) -> None:
        super().__init__(
            f"topic {topic} had {before} partitions and now has {now}, so its keys have moved away from their state. "
            "The program relies on its partitioning: replace group_by_key() with group_by(FIELD), and remove "
            "partitioned_by_key=True. Then recompute the state with `moldau streams run PACKAGE:APP --rebuild`"
        )


class TableUnavailable(MoldauError):
    """A query of a whole table has failed, because of a rebalance or an unreachable process. You can retry it."""


class ProcessFailed(MoldauError):
    """One of the worker processes that `--processes` started has failed."""


class StateMismatch(MoldauError):
    """The stored state does not fit the program, for example because a table's aggregates have changed.

    Compute the state again with `moldau streams run --rebuild`, or delete it with `moldau streams reset`.

    Args:
        table: The name of the table.
        reason: What does not fit.
    """

    table = ""
    reason = ""

    def __init__(self, table: str, reason: str) -> None:
        self.table = table
        self.reason = reason
        super().__init__(
            f"the stored state of table {table!r} does not fit the program: {reason}. "
            "Run the earlier version, compute the state again with `moldau streams run PACKAGE:APP --rebuild`, "
            "or delete all state with `moldau streams reset PACKAGE:APP`"
        )


class MissingSourceTopic(MoldauError):
    """An input topic does not exist."""

    def __init__(self, topic: str, *, may_be_share: bool = False) -> None:
        share = ". If another tenant shared it, ask the cluster's operator to share it again instead"
        advice = f"let a connector or producer create it, or create it with `moldau topic create {topic}`"
        advice += f", or with `moldau eventstore create {topic}` for an event store"
        super().__init__(f"topic {topic} does not exist; {advice}{share if may_be_share else ''}")


class NotCopartitioned(MoldauError):
    """Both sides of a join are partitioned by key, but are not co-partitioned."""

    def __init__(self, join: str, stream: str, streams: int, table: str, tables: int) -> None:
        super().__init__(
            f"{join}: {stream} has {streams} partitions and {table} has {tables}, so they are not co-partitioned. "
            "Remove partitioned_by_key= from one of them: the program then repartitions it"
        )


class MissingExtra(MoldauError):
    """An optional dependency is not installed.

    The extra `streams` is needed to run a program, but not to define one. SQL needs the extra `sql`.
    """


def require_streams_extra() -> None:
    """Raise MissingExtra unless the packages that run a program are installed. Call it before importing polars."""
    # Give polars one thread: batches are too small to gain from more. Users scale with `--processes` instead.
    os.environ.setdefault("POLARS_MAX_THREADS", "1")
    if find_spec("polars") is None or find_spec("numpy") is None:
        raise MissingExtra(f"running a stream program needs polars and numpy: {install_command('streams')}")


def require_sql_extra() -> None:
    """Raise MissingExtra unless the packages that SQL programs need are installed. Call it before importing polars."""
    if not all(map(find_spec, ("duckdb", "sqlglot", "polars", "pyarrow", "numpy"))):
        raise MissingExtra(f"SQL needs DuckDB and sqlglot: {install_command('sql')}")
    require_streams_extra()


class SourceTopicRecreated(MoldauError):
    """An input topic was deleted and recreated, so the committed offsets and the state no longer fit it."""

    def __init__(self, topic: str) -> None:
        super().__init__(
            f"topic {topic} was deleted and created again, so the program's state and offsets no longer fit. "
            "Start from the beginning with `moldau streams reset PACKAGE:APP`"
        )


class RepartitionedRecordsLost(MoldauError):
    """Records of a repartition topic were deleted before they were processed.

    The program does not read their source records again.
    """

    def __init__(self, topic: str, partition: int, offset: int, log_start: int) -> None:
        super().__init__(
            f"offsets {offset} to {log_start - 1} of {topic}-{partition} were deleted before the program processed "
            "them, so its results would be incomplete. Raise the topic's retention.ms and retention.bytes to cover "
            "the program's longest downtime (for a tenant, also check topic.max.retention.ms and "
            "topic.max.retention.bytes). Start from the beginning with `moldau streams reset PACKAGE:APP`"
        )


class RegistryTimeout(MoldauError):
    """A run with `once` has stopped waiting for an unavailable schema registry."""

    def __init__(self, problem: str, wait_s: float) -> None:
        super().__init__(
            f"gave up after {wait_s:g} s: {problem}. No record was skipped: run the program again when the registry "
            "is available, or increase moldau.once.registry.timeout.ms"
        )


class Unwritable(MoldauError):
    """A record cannot be written, and a retry would not help."""


class WriteFailed(Exception):
    """A write failed for a transient reason. The program resumes from its last commit."""


class SpillFailed(MoldauError):
    """Spilled state cannot be written to disk or read back. State spills when it exceeds the memory budget."""

    def __init__(self, directory: str, error: Exception) -> None:
        super().__init__(
            f"cannot keep state in {directory}: {error}. No committed state is lost. Free space there, set state.dir "
            "to another directory, or increase moldau.state.memory.bytes"
        )


class StoreClosed(TableUnavailable):
    """A query needs state on disk that was deleted when its store closed."""

    def __init__(self) -> None:
        super().__init__("the store is closed: its partition was reassigned, or the program has stopped")


class SpillCorrupt(WriteFailed):
    """A file of spilled state is corrupt. The program restores its stores from their changelogs."""
