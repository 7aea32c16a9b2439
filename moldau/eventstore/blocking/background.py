"""Runs a projection, subscription or other job in a store's thread while the caller continues."""

from __future__ import annotations

import logging
import os
from typing import Any, Self

from moldau.eventstore.blocking.call import Outcome, StoreClosed
from moldau.eventstore.blocking.lifecycle import Lifecycle
from moldau.eventstore.blocking.native_threads import Latch
from moldau.eventstore.blocking.store_thread import Work
from moldau.eventstore.blocking.uwsgi_rules import require_background_threads

logger = logging.getLogger("moldau.eventstore")


class Background:
    """A job, such as a projection or a subscription, that runs in the thread of a `SyncStore`.

    Do not create it directly: use `SyncStore.start`. As a context manager, it stops the job at the end of the block.
    """

    def __init__(self, owner: object, lifecycle: Lifecycle, work: Work, name: str) -> None:
        """Start `work` as a background job in the event store's thread."""
        require_background_threads(name)
        self._owner = owner  # This reference prevents garbage collection, which would close the store.
        self._name = name
        self._pid = os.getpid()
        self._ended = Latch()
        self._outcome = Outcome()
        self._call = lifecycle.submit(work, self._finish)

    @property
    def running(self) -> bool:
        """Whether the job is still running. It is false in a forked child, because the job stays in the parent."""
        return self._pid == os.getpid() and not self._ended.is_set

    def wait(self, timeout: float | None = None) -> Any:
        """Wait for the job to end. If it has failed, its exception is raised.

        Args:
            timeout: The maximum number of seconds to wait. By default, there is no limit.

        Returns:
            The job's result, or None if it was stopped.

        Raises:
            TimeoutError: The job is still running after the timeout.
        """
        if self.running and not self._ended.wait(timeout):
            raise TimeoutError(f"{self._name} is still running after {timeout:g} s")
        return self._outcome.unwrap()

    def stop(self, timeout: float | None = None) -> None:
        """Cancel the job, and wait for it to end. If it has failed, its exception is raised.

        Args:
            timeout: The maximum number of seconds to wait. By default, there is no limit.

        Raises:
            TimeoutError: The job is still running after the timeout.
        """
        if not self._call.abandoned:  # Cancel only once, so that the job's cleanup is not interrupted.
            self._call.abandon()
        self.wait(timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _finish(self, outcome: Outcome) -> None:
        """Record how the job ended, and log its error. A closed store counts as a normal stop."""
        if not isinstance(outcome.error, StoreClosed):
            self._outcome = outcome
            if outcome.error is not None:
                logger.error("%s has stopped", self._name, exc_info=outcome.error)
        self._ended.set()
