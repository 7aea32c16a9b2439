"""What stops a program while it runs."""

from __future__ import annotations

from importlib.util import find_spec

from moldau.core.base.errors import MoldauError


class TaskFailed(MoldauError):
    """A record that cannot be processed. The text names topic, partition and offset."""


class StateMismatch(MoldauError):
    """Stored state does not fit the program."""

    def __init__(self, table: str, reason: str) -> None:
        super().__init__(
            f"the stored state of table {table!r} does not fit the program: {reason}. "
            "Give the table another name, or delete its state with `moldau streams reset PACKAGE:APP`"
        )


class TopicMissing(MoldauError):
    """A topic that the program reads is not there."""

    def __init__(self, topic: str) -> None:
        super().__init__(f"topic {topic} is not there; `moldau topic create {topic}` makes it")


class PartitionsDiffer(MoldauError):
    """Both sides of a join are partitioned by key, but not into the same partitions."""

    def __init__(self, join: str, stream: str, streams: int, table: str, tables: int) -> None:
        super().__init__(
            f"{join}: {stream} has {streams} partitions and {table} {tables}, so that a key is not in the same one. "
            "Leave out partitioned_by_key= for one of them: the program then moves its records"
        )


class MissingExtra(MoldauError):
    """The packages that compute are not installed."""


def need_engine() -> None:
    """Raise MissingExtra where a program could be written down, but not run."""
    if find_spec("polars") is None or find_spec("numpy") is None:
        raise MissingExtra("to run, stream programs need polars and numpy: pip install 'moldau[streams]'")


class TopicRecreated(MoldauError):
    """A topic is not the one that the committed offsets and the state belong to."""

    def __init__(self, topic: str) -> None:
        super().__init__(
            f"topic {topic} was deleted and created again, so the program's state and offsets no longer fit. "
            "Start from the beginning with `moldau streams reset PACKAGE:APP`"
        )


class Unwritable(MoldauError):
    """A record that the broker will never accept."""


class WriteFailed(Exception):
    """The cluster did not take a record. Nothing is wrong with the program: it goes on from what was committed."""
