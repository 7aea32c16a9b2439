"""Finds the snapshot for loading a stream's state. Also writes new snapshots in the background.

Snapshots are optional, so failures are logged and never reach a caller. After a failed read, states are loaded without
snapshots for a while. A failed write is retried when the next snapshot is due.

A new snapshot is built from the previous snapshot and the log. It is never taken from a state that a caller has seen
and may have changed.
"""

from __future__ import annotations

import asyncio
import logging
import time
import zlib
from collections.abc import Awaitable, Callable
from contextvars import Context
from typing import Any, NamedTuple

from moldau.core.base.errors import MoldauError
from moldau.eventstore.decider import Decider
from moldau.eventstore.errors import Conflict
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.states.fold import Fold, fold_stream
from moldau.eventstore.states.snapshot_log import Restored, Snapshot, SnapshotLog, mark
from moldau.eventstore.states.snapshots import Snapshots

# After a failure, snapshot lookups are skipped for this long. It is also the minimum time between warnings.
PAUSE_S = 30.0
WAITING_MAX = 1000  # the maximum number of streams that are queued for a snapshot
CLOSE_WAIT_S = 5.0
_ENTRY_BYTES = 500

logger = logging.getLogger("moldau.eventstore")

_Key = tuple[Snapshots, str]


class _Known(NamedTuple):
    """The newest snapshot of a stream that this process has seen.

    The next snapshot is due at `version` plus the interval `Snapshots.every`.
    """

    snapshot: Snapshot | None
    version: int

    @property
    def size(self) -> int:
        return _ENTRY_BYTES + (0 if self.snapshot is None else len(self.snapshot.state))


class SnapshotKeeper:
    def __init__(self, parts: StoreParts, cache_bytes: int) -> None:
        self._parts = parts
        self._log = SnapshotLog(parts)
        self._known: dict[_Key, _Known] = {}  # most recently stored last
        self._free_bytes = cache_bytes
        self._waiting: dict[_Key, tuple[Decider[Any, Any], int]] = {}
        self._worker: asyncio.Task[None] | None = None
        self._no_lookups_until = 0.0
        self._no_warnings_until: dict[tuple[str, str], float] = {}
        self._closed = False

    async def latest(self, settings: Snapshots, stream: str) -> Restored | None:
        """Return a stream's newest snapshot, or None if it is missing, unusable or cannot be read."""

        async def find() -> Restored | None:
            known = self._known.get((settings, stream))
            if known is None:
                snapshot, _ = await self._log.latest(settings, stream)
                known = _Known(snapshot, 0 if snapshot is None else snapshot.version)
                self._note((settings, stream), known)
            restored = await self._log.restore(settings, known.snapshot)
            if known.snapshot and not restored:
                self.discard(settings, stream)
            return restored

        return await self._look_up(settings, find)

    async def latest_that(self, settings: Snapshots, stream: str, fits: Callable[[Snapshot], bool]) -> Restored | None:
        """Return a stream's newest snapshot that satisfies `fits`, or None."""

        async def find() -> Restored | None:
            snapshot = await self._log.latest_that(settings, stream, fits)
            return await self._log.restore(settings, snapshot)

        return await self._look_up(settings, find)

    def discard(self, settings: Snapshots, stream: str) -> None:
        """Forget a stream's unusable snapshot, so that a new one is written."""
        self._note((settings, stream), _Known(None, 0))

    def reached(self, decider: Decider[Any, Any], stream: str, version: int) -> None:
        """Queue a snapshot if one is due at this version."""
        settings = decider.snapshots
        if settings is None or self._closed or not self._is_due((settings, stream), version):
            return
        if len(self._waiting) < WAITING_MAX:
            self._waiting[settings, stream] = decider, version
        if self._worker is None or self._worker.done():
            self._worker = asyncio.create_task(self._write_waiting(), context=Context())

    async def close(self) -> None:
        """Wait briefly for queued snapshots to be written, and close the log.

        Without the wait, a short-lived process would never write a snapshot.
        """
        self._closed = True
        try:
            if self._worker is not None:
                try:
                    await asyncio.wait([self._worker], timeout=CLOSE_WAIT_S)
                finally:
                    self._worker.cancel()
                await asyncio.wait([self._worker])
        finally:
            await self._log.close()

    def _is_due(self, key: _Key, version: int) -> bool:
        known = self._known.get(key)
        return version - (0 if known is None else known.version) >= key[0].every

    def _note(self, key: _Key, known: _Known) -> None:
        """Cache what is known about a stream's snapshot, and evict the oldest entries if the cache is full."""
        if (earlier := self._known.pop(key, None)) is not None:
            self._free_bytes += earlier.size
        self._known[key] = known
        self._free_bytes -= known.size
        while self._free_bytes < 0 and len(self._known) > 1:
            self._free_bytes += self._known.pop(next(iter(self._known))).size

    async def _look_up(self, settings: Snapshots, find: Callable[[], Awaitable[Restored | None]]) -> Restored | None:
        """Run a snapshot lookup with a timeout. If it fails, return None and skip lookups for a while."""
        if time.monotonic() < self._no_lookups_until:
            return None
        try:
            async with asyncio.timeout(settings.timeout):
                return await find()
        except Exception as error:  # noqa: BLE001 - a snapshot is optional
            self._no_lookups_until = time.monotonic() + PAUSE_S
            self._warn(settings, "read", error)
            return None

    async def _write_waiting(self) -> None:
        """Write the queued snapshots one by one. Failures are only logged."""
        while self._waiting:
            settings, stream = key = next(iter(self._waiting))
            decider, version = self._waiting.pop(key)
            if not self._is_due(key, version):
                continue
            try:
                self._note(key, await self._write(decider, settings, stream, version))
            except Exception as error:  # noqa: BLE001 - a snapshot is optional
                known = self._known.get(key)
                # Postpone the next snapshot, so that a failing write is not retried on every command.
                self._note(key, _Known(known and known.snapshot, version))
                self._warn(settings, "written", error)

    async def _write(self, decider: Decider[Any, Any], settings: Snapshots, stream: str, version: int) -> _Known:
        """Build and store a new snapshot of a stream, unless another process has written a recent one."""
        latest, count = await self._log.latest(settings, stream)
        fold = await fold_stream(self._parts, decider, stream, await self._log.restore(settings, latest))
        if fold.start is not None and fold.version - fold.start.snapshot.version < settings.every:
            return _Known(fold.start.snapshot, fold.start.snapshot.version)  # A recent snapshot already exists.
        snapshot = await self._snapshot_of(settings, fold)
        if snapshot is None:
            return _Known(None, version)
        try:
            await self._log.add(settings, stream, snapshot, count)
        except Conflict:
            logger.debug("Another process has written a snapshot %r first", settings.name)
        return _Known(snapshot, snapshot.version)

    async def _snapshot_of(self, settings: Snapshots, fold: Fold) -> Snapshot | None:
        """Encode a state as a snapshot, and encrypt it if it contains personal data.

        Return None if there are no new events, or if some of that personal data has just been erased.
        """
        if fold.last is None:
            return None
        packed: bytes | None = zlib.compress(settings._codec.encode(fold.state), 1)
        if packed and fold.subjects and self._parts.privacy is not None:
            packed = await self._parts.privacy.seal(fold.subjects, packed)
        if packed is None:
            return None
        return Snapshot(
            fold.version,
            fold.first_offset,
            last_event=mark(fold.last),
            latest_ms=fold.latest_ms,
            state=packed,
            sealed=bool(fold.subjects),
        )

    def _warn(self, settings: Snapshots, action: str, error: Exception) -> None:
        now = time.monotonic()
        if now >= self._no_warnings_until.get((settings.name, action), 0):
            self._no_warnings_until[settings.name, action] = now + PAUSE_S
            # For an error in the user's code, log only its class, because its text may contain personal data.
            why = error if isinstance(error, MoldauError) else type(error).__name__
            logger.warning(
                "A snapshot %r of %s could not be %s, so loads read more events: %s",
                settings.name,
                self._parts.topic,
                action,
                why,
            )
