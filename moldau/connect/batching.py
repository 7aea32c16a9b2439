"""Holds the base class of sinks that buffer records, and the errors for an unavailable target."""

from __future__ import annotations

from abc import ABC
from collections.abc import Callable

from moldau.connect.connector import BadRecords, SinkConnector
from moldau.core.base.errors import MoldauError

Reject = Callable[[int, str], None]  # takes a record's index in its batch, and the reason


class TargetUnavailable(MoldauError):
    """Raised by a sink's `start`, `open`, `put`, `tick` or `flush` to have the worker repeat the call later.

    The task is not restarted. Meanwhile it reads nothing and stays in its consumer group. `put` gets the same records
    again, unless `close` comes first. A run with `--once` fails if the target stays unavailable for a minute.

    Args:
        why: The reason, which the task shows in its status.
        retry_after_s: The number of seconds to wait. By default, the wait doubles with each attempt, up to ten seconds.
    """

    def __init__(self, why: str, retry_after_s: float | None = None) -> None:
        super().__init__(why)
        self.retry_after_s = retry_after_s


class TopicUnavailable(MoldauError):
    """Raised when a sink's target cannot accept some of its topics for now.

    It ends the sink's run. The worker then holds back the affected topics.
    """


def _fail(index: int, why: str) -> None:
    """Raise BadRecords for one record. This is the default of `BatchingSink.reject`."""
    raise BadRecords({index: why})


class BatchingSink(SinkConnector, ABC):
    """The base class of sinks that buffer records across calls of `put`.

    Its `flush` must return only the offsets of records that are written. Its `close` drops the rest of the buffer,
    because the partitions' next owner reads those records again.

    Args:
        name: The name of the connector.
        settings: The connector's own settings as text, by name. Each must be declared with a `Setting`.

    Attributes:
        draining: True during `flush` if the task stops, pauses, loses its partitions or ends with `--once`, and while
            `moldau up` shuts down. Write the whole buffer then.
        reject: A function `reject(index, why)`, which the worker sets before each `put`. Keep it with the batch. If the
            target rejects a record later, call it in the task's thread before that record's offset is flushed. It
            raises an exception unless `errors.tolerance` is `all`. The batch stays in memory while you keep it.

    Example:
        >>> class Archive(BatchingSink):
        ...     def start(self):
        ...         self.buffer = []
        ...
        ...     def put(self, records):
        ...         self.buffer += records
        ...
        ...     def flush(self, written):
        ...         if len(self.buffer) < 1000 and not self.draining:
        ...             return {}
        ...         print("archived", len(self.buffer))
        ...         self.buffer = []
        ...         return written
        ...
        ...     def close(self, partitions):
        ...         self.buffer = [record for record in self.buffer if record.origin not in partitions]
        >>> MemoryGroup(SinkRecord("words", 0, offset, None, "hello") for offset in range(25)).run(Archive("demo", {}))
        archived 25
    """

    draining = False
    reject: Reject = staticmethod(_fail)

    def tick(self) -> bool:
        """Write the buffered records that are due, for example because of their age.

        The worker calls it after each `put`, and four times a second while the topics are idle.

        Returns:
            True to have `flush` called and the offsets committed now. The default is False.

        Raises:
            TargetUnavailable: The target cannot be used now. The worker repeats the call later.
        """
        return False

    def finish(self) -> None:
        """Raise a failure that had to wait until the offsets were committed. By default, it does nothing.

        The worker calls it after the last commit of a run with `--once`.
        """
