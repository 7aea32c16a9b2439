"""For sinks that hold records across calls of `put`, and for targets that are away for a while."""

from __future__ import annotations

from abc import ABC
from collections.abc import Callable

from moldau.connect.connector import BadRecords, SinkConnector
from moldau.core.base.errors import MoldauError

Reject = Callable[[int, str], None]  # takes a record's index in its batch, and the reason


class TargetUnavailable(MoldauError):
    """Raise it from a sink's `start`, `open`, `put`, `tick` or `flush` to have the call repeated later.

    The task is not restarted. It reads nothing meanwhile, stays in its group, and shows `why` in its status. `put` gets
    the same records again, unless `close` comes first. Without `retry_after_s`, the wait doubles up to ten seconds.
    """

    def __init__(self, why: str, retry_after_s: float | None = None) -> None:
        super().__init__(why)
        self.retry_after_s = retry_after_s


def _fail(index: int, why: str) -> None:
    raise BadRecords({index: why})


class BatchingSink(SinkConnector, ABC):
    """A sink that buffers. Its `flush` returns only the offsets that are written, and `close` drops the rest."""

    # Set by the worker during `flush`: the task stops, pauses or loses its partitions, so write all that is buffered.
    draining = False
    # Set by the worker before each `put`. Keep it with the batch, and call it in the task's thread for a record that
    # the target rejects, at any time before its offset is flushed. It raises unless errors.tolerance=all.
    reject: Reject = staticmethod(_fail)

    def tick(self) -> bool:
        """Write what is due. Called after each `put`, and four times a second while the topics are idle.

        Return True to have `flush` called and the offsets committed now.
        """
        return False

    def finish(self) -> None:
        """Raise a failure that had to wait for its commit. Called after the last commit of a run with `--once`."""
