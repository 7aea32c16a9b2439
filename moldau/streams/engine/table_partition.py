"""One partition of an aggregated table: its state, changelog and results. All output goes through `write`."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping

import msgspec
import polars as pl

from moldau.streams.columnar.batch import CHANGE, ChangeKind
from moldau.streams.columnar.serde import Broken, key_of
from moldau.streams.dsl.topology import WINDOW_START
from moldau.streams.engine.error_handling import BROKEN, EXPIRED, ErrorPolicy, OriginalRecord, RecordWriter
from moldau.streams.engine.partial_aggregates import OFFSET, PARTITION, RECORDS, WINDOW, Aggregator
from moldau.streams.engine.stream_time import UNKNOWN, TimeProgress
from moldau.streams.errors import StateMismatch
from moldau.streams.state.aggregate_store import AggregateStore
from moldau.streams.state.closed_windows import ClosedWindow, ClosedWindows
from moldau.streams.state.internal_formats import (
    SHAPE_KEY,
    TIMES_KEY,
    Changelog,
    ChangelogFormat,
    SourceTimes,
    TableCheckpoint,
    closing_record,
    restored_checkpoint,
)
from moldau.streams.state.snapshot_file import PendingSnapshot

logger = logging.getLogger("moldau.streams")

_WINDOW_BYTES = 1024  # what a window costs besides its rows
_WARN_AGAIN_MS = 60_000


class TablePartition:
    """`results` takes results and their revision, 0 for the first. `inputs`: the ids of the topics that it reads."""

    def __init__(
        self,
        aggregator: Aggregator,
        place: tuple[str, int],
        write: RecordWriter,
        results: Callable[[pl.DataFrame, int], None],
        policy: ErrorPolicy,
        inputs: Mapping[str, str],
        advanced: Callable[[TimeProgress, int], None] = lambda _progress, _now_ms: None,
        *,
        retracts: bool = False,
    ) -> None:
        """`advanced` gets the progress of the results at the end of each commit, and the time.

        `retracts`: a result that replaces another follows that one's UPDATE_BEFORE.
        """
        self._retracts = retracts
        self._advanced = advanced
        self.aggregator = aggregator
        self._group = aggregator.what.group
        self.state = AggregateStore(aggregator)
        self.times = SourceTimes()  # used if the input is repartitioned
        self.now_ms = 0  # of the last commit
        self.changelog, self.partition = place
        self._write = write
        self._results = results
        self._policy = policy
        self._inputs = dict(inputs)
        self._format = ChangelogFormat(aggregator)
        self._new: list[pl.DataFrame] = []
        self._shape_kept = False
        self._closings = ClosedWindows(self._group)
        self._kept = b""  # the last checkpoint written to the changelog
        self._closing_before = UNKNOWN  # as of the last commit; goes back when an idle partition resumes
        self._warned_ms = UNKNOWN
        self.closed_before = UNKNOWN  # windows that begin earlier were closed
        self.is_idle = False  # receives no records, so queries do not wait for it
        self.offset = 0  # the state includes at least the changelog's records before this offset

    def restore(self, log: Changelog, time: int) -> None:
        """Rebuild the state from its changelog. `time`: the source's, where nothing was repartitioned.

        Raises StateMismatch.
        """
        known = {key: value for key, value in log.pairs if key is not None}
        shape = (known.get(SHAPE_KEY) or b"").decode()
        if shape and shape != self.aggregator.shape:
            raise self.mismatch(f"it holds {shape}, and the program {self.aggregator.shape}")
        self._shape_kept = bool(shape) or log.saved is not None
        self.offset = log.end
        stored = restored_checkpoint(known, log.saved.times if log.saved is not None else b"")
        self._check(stored)
        try:
            rows = self._format.restored(known.items(), log.saved.frames if log.saved is not None else ())
            self.aggregator.check(rows)
        except (msgspec.ValidationError, Broken) as error:
            raise self.mismatch(f"a stored value has another type: {error}") from None
        self.state.restore(rows)
        self.times = SourceTimes(stored.expected, stored.shown)
        if stored.final_before is not None:
            self._closings.final_before = stored.final_before
        elif self._group.window is not None:  # earlier versions stored times only
            self._closings.final_before = self._before(self.times.progress().shown if stored.expected else time)
        self._closings.expired = stored.expired
        for window, closing in sorted(stored.revisable.items(), key=lambda each: (each[1].closed_ms, each[0])):
            self._closings.put(window, closing)
        self.closed_before = max([self._closings.final_before, *(window + 1 for window in stored.revisable)])

    def _check(self, stored: TableCheckpoint) -> None:
        if stored.grouping not in (None, self.aggregator.grouping):
            raise self.mismatch(f"it is grouped by {stored.grouping}, and the program by {self.aggregator.grouping}")
        for topic, topic_id in stored.inputs.items():
            if self._inputs and self._inputs.get(topic) != topic_id:
                why = "was deleted and created again" if topic in self._inputs else "the table no longer reads"
                raise self.mismatch(f"it was computed from topic {topic}, which {why}")

    def mismatch(self, reason: str) -> StateMismatch:
        return StateMismatch(self.aggregator.what.name, reason)

    def snapshot(self) -> PendingSnapshot:
        """As of the last commit."""
        rows = self.state.copy()
        times = msgspec.msgpack.encode(self._checkpoint(self._closings.revisable))
        return PendingSnapshot(
            self.offset, self.aggregator.columns_shape, times, lambda: (layers.all() for layers in rows)
        )

    def _checkpoint(self, revisable: dict[int, ClosedWindow]) -> TableCheckpoint:
        times, closings, grouping = self.times, self._closings, self.aggregator.grouping
        return TableCheckpoint(
            times.expected, times.shown(), closings.final_before, closings.expired, grouping, self._inputs, revisable
        )

    def add(self, parts: pl.DataFrame) -> None:
        if parts.height:
            self._new.append(parts)

    def commit(self, progress: TimeProgress, now_ms: int) -> None:
        """Merge the added parts, and close the windows that have ended."""
        self.now_ms = now_ms
        self.is_idle = progress.idle and progress.closing == UNKNOWN
        parts, self._new = self._new, []
        if self._group.window is not None:
            self._commit_windows(parts, progress)
        elif parts:
            added = pl.concat(parts)
            old = self.state.get(added) if self._retracts else None
            changed = self._merge(added)
            self._log(changed)
            self._results(self._updates(old, changed), 0)
        checkpoint = msgspec.msgpack.encode(self._checkpoint({}))
        if checkpoint != self._kept and (self._shape_kept or self.times.expected or progress.shown != UNKNOWN):
            self._kept = checkpoint
            self._write(self.changelog, TIMES_KEY, checkpoint, None, self.partition)
        self._advanced(self._result_progress(progress), now_ms)

    def _result_progress(self, progress: TimeProgress) -> TimeProgress:
        """The timestamp of the first window that is not final, and of the first that has no result."""
        if self._group.window is None:
            return TimeProgress(idle=True)  # its results have no event time
        last_ms = self._group.window.size_ms - 1
        shown, closing = (
            each if each == UNKNOWN else each + last_ms for each in (self._closings.final_before, self._closing_before)
        )
        return progress._replace(shown=shown, closing=closing)

    def _commit_windows(self, parts: list[pl.DataFrame], progress: TimeProgress) -> None:
        closings = self._closings
        final = max(closings.final_before, self._before(progress.shown))
        before = max(final, self._before(progress.closing))
        if parts:
            added, old = self._unexpired(pl.concat(parts)), None
            if self._retracts and closings.revisable:
                old = self.state.get(added.filter(pl.col(WINDOW).is_in(list(closings.revisable))))
            changed = self._merge(added)
            self._log(_since(changed, final - self._group.keep_ms))
            if closings.revisable:
                self._revise(old, changed)
        if parts or before != self._closing_before or final > closings.final_before:
            self._close(before, final)
        if final > closings.final_before:
            self._forget(closings.finalize(final), self.state.drop(final - self._group.keep_ms))
        for window in closings.expire(self.now_ms):
            self._forget([window], self.state.remove(window))

    def _before(self, time: int) -> int:
        return UNKNOWN if time == UNKNOWN else self._group.closed_before(time)

    def _unexpired(self, parts: pl.DataFrame) -> pl.DataFrame:
        """Count and leave out the parts of windows that can no longer be corrected."""
        closings = self._closings
        gone = [
            window
            for window in set(parts[WINDOW].to_list())
            if window < closings.final_before or (closings.is_expired(window) and window not in self.state)
        ]
        if not gone:
            return parts
        is_gone = parts[WINDOW].is_in(gone)
        records = int(parts[RECORDS].filter(is_gone).sum())
        self._policy.dropped[EXPIRED] += records
        last = parts.filter(is_gone).row(-1, named=True)
        if last[OFFSET] is not None and last[OFFSET] >= 0:  # parts in the earlier format have no position
            self._policy.remember(EXPIRED, (self._policy.source.topic, last[PARTITION], last[OFFSET]))
        if self.now_ms - self._warned_ms >= _WARN_AGAIN_MS:
            self._warned_ms = self.now_ms
            logger.warning(
                "table %s: %d records expired: their windows (the first begins at %d) can no longer be corrected. "
                "window(revise_for=, revise_bytes=) keeps the state of windows that idleness closed for longer",
                *(self.aggregator.what.name, records, min(gone)),
            )
        return parts.filter(~is_gone)

    def _merge(self, parts: pl.DataFrame) -> pl.DataFrame:
        """Merge parts into the state. Returns the new state of their groups."""
        changed = list(self._merged(parts))
        if len(changed) == 1:
            return changed[0]
        rows = pl.concat([pl.DataFrame(schema=self.aggregator.schema), *changed])
        return rows.unique(self.aggregator.keys, keep="last")

    def _merged(self, parts: pl.DataFrame) -> Iterator[pl.DataFrame]:
        """A reduce may raise and a sum may overflow: bisect to find the failing part."""
        try:
            changed = self.state.merge(parts.select(self.aggregator.columns))
        except Exception as error:  # noqa: BLE001 - a user's function may raise anything
            if parts.height == 1:
                self._reject(parts.row(0, named=True), error)
                return
        else:
            yield changed
            return
        yield from self._merged(parts[: parts.height // 2])
        yield from self._merged(parts[parts.height // 2 :])

    def _reject(self, part: dict[str, int], error: Exception) -> None:
        values = {each.name: part[each.name] for each in self.aggregator.parts}
        first = next(iter(values.values()))
        value = first if self.aggregator.what.reduces and isinstance(first, bytes) else msgspec.json.encode(values)
        key = key_of([part[name] for name in self.aggregator.group])
        if not self.aggregator.what.reduces and isinstance(error, pl.exceptions.InvalidOperationError):
            error = OverflowError(f"a sum of table {self.aggregator.what.name} overflows 64 bits")
        if part[RECORDS] > 1:
            error.args = (f"{error} (in the aggregate of {part[RECORDS]} records of key {key!r} from this offset on)",)
        self._policy.fail(
            OriginalRecord(self._policy.source.topic, part[PARTITION], part[OFFSET], key, value, None), error
        )
        self._policy.dropped[BROKEN] += part[RECORDS]

    def _log(self, changed: pl.DataFrame) -> None:
        if not self._shape_kept:
            self._write(self.changelog, SHAPE_KEY, self.aggregator.shape.encode(), None, self.partition)
            self._shape_kept = True
        rows = list(self._format.rows(changed))
        for key, value in rows[:-1]:
            self._write(self.changelog, key, value, None, self.partition)
        for key, value in rows[-1:]:
            self._write(self.changelog, key, value, None, self.partition, None, self._reached)

    def _reached(self, offset: int) -> None:
        self.offset = offset + 1

    def _revise(self, old: pl.DataFrame | None, changed: pl.DataFrame) -> None:
        """Emit corrected results for windows that were closed early by idleness."""
        for window in sorted(self._closings.revisable.keys() & set(changed[WINDOW].to_list())):
            closing = self._closings.revisable[window]
            self._keep_revisable(window, closing.closed_ms, closing.revision + 1)
            self._results(self._updates(old, changed.filter(pl.col(WINDOW) == window)), closing.revision + 1)

    def _updates(self, old: pl.DataFrame | None, changed: pl.DataFrame) -> pl.DataFrame:
        """The results of `changed`, each directly after the UPDATE_BEFORE of its row in `old`, if it has one."""
        aggregator = self.aggregator
        results = aggregator.finish(changed)
        if old is None or not old.height:
            return results
        before = aggregator.finish(old.join(changed, on=aggregator.keys, how="semi"))
        both = pl.concat([_marked(before, ChangeKind.UPDATE_BEFORE), _marked(results, ChangeKind.INSERT)])
        window = [] if self._group.window is None else [WINDOW_START]
        return both.sort([*window, *aggregator.group], maintain_order=True)

    def _close(self, before: int, final: int) -> None:
        """Write the first results of the windows that begin before a time."""
        closings = self._closings
        self._closing_before = before
        self.closed_before = max(self.closed_before, before)
        closed = [
            each for each in self.state.windows_except(closings.revisable) if closings.final_before <= each < before
        ]
        if closed:
            self._results(self.aggregator.finish(pl.concat(self.state.window(window) for window in closed)), 0)
        for window in closed:
            if window >= final:
                self._keep_revisable(window, self.now_ms, 0)

    def _keep_revisable(self, window: int, closed_ms: int, revision: int) -> None:
        closing = ClosedWindow(closed_ms, revision, _WINDOW_BYTES + self.state.size(window))
        self._closings.put(window, closing)
        self._write(self.changelog, *closing_record(window, closing), None, self.partition)

    def _forget(self, closings: list[int], rows: pl.DataFrame) -> None:
        for window in closings:
            self._write(self.changelog, *closing_record(window, None), None, self.partition)
        for key in self._format.closed(rows):
            self._write(self.changelog, key, None, None, self.partition)


def _marked(results: pl.DataFrame, kind: ChangeKind) -> pl.DataFrame:
    return results.with_columns(pl.lit(int(kind), pl.Int8).alias(CHANGE))


def _since(rows: pl.DataFrame, window: int) -> pl.DataFrame:
    """The rows of `window` and later windows."""
    least = rows[WINDOW].min()
    return rows if least is None or least >= window else rows.filter(pl.col(WINDOW) >= window)  # type: ignore[operator]
