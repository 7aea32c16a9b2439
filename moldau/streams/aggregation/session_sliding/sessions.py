"""The operator for session windows.

A session closes and is emitted at its end plus `grace`. To decide whether a record is late, treat it as a session of
its own. The record is late if that session would already be closed.

A record that is not late may still fall into an earlier session that has closed. This can happen for up to one session
gap after the closing. The old result is then retracted at once, and the corrected session is emitted when it closes.

With `idle=None`, or if a later step needs final results, there are no such corrections. Each session then closes one
gap later.

Each key has a timeline, the stored list of its sessions. For a new key with a single session, the timeline is not
created until the end of the commit. This saves work in a backfill, where most such sessions are already deleted by
then.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from datetime import timedelta
from functools import partial
from itertools import chain, compress, repeat
from operator import attrgetter, itemgetter
from typing import Any

import numpy as np
import polars as pl

from moldau.streams.aggregation.partial.result_headers import EARLY, revision_headers
from moldau.streams.aggregation.partial.window_assignment import Mask
from moldau.streams.aggregation.session_sliding.base import ENTRY_BYTES, DynamicWindows, SortedRecords, WindowResult
from moldau.streams.aggregation.session_sliding.fragments import LAST
from moldau.streams.aggregation.session_sliding.long_sessions import LongSessions
from moldau.streams.aggregation.session_sliding.timelines import (
    CLOSED,
    EMITTED_EARLY,
    NEVER,
    PENDING,
    Entry,
    Timeline,
    entry_time,
)
from moldau.streams.columnar.batch import ChangeKind
from moldau.streams.columnar.grouping import sort_order
from moldau.streams.columnar.records import Numbers
from moldau.streams.dsl.windowing import DynamicWindowNode
from moldau.streams.dsl.windows import Session
from moldau.streams.execution.operator import OperatorContext
from moldau.streams.execution.stream_time import Timestamps

_start = attrgetter("start")
_end_and_key = itemgetter(3, 0)

# Key, timeline, index of the first replaced entry, the new entries, and the end of the first new session.
_Change = tuple[bytes, Timeline, int, list[Entry], int]
_Join = tuple[bytes, Timeline, Entry, list[Entry]]  # key, timeline, merged session, its members


class Sessions(DynamicWindows):
    """Aggregates each key's records into sessions, which are separated by gaps of inactivity."""

    _END_OFFSET = -1

    def __init__(self, node: DynamicWindowNode, context: OperatorContext) -> None:
        """Set up the operator that aggregates each key's records into session windows."""
        super().__init__(node, context)
        assert isinstance(self._window, Session)
        self._final_delay_ms = self._window.gap_ms
        self._backdated_ms = self._window.gap_ms - 1 if self._window.at_last_record else 0
        self._exact_times = self._window.exact_times
        self._long = LongSessions(self._what, self._parts, context.store, context.plan.layout)
        # Per-record results can usually be computed in bulk. That is not possible with user functions, or with
        # aggregates that `LongSessions` stores, such as `collect`. In these two cases, a session must be fully updated
        # before the next record is added.
        self._prepares_singly = self._group.emits_each and not (self._long.is_used or self._what.calls_functions)
        self._defers_timelines = self._group.early_ms is None and not self._long.is_used
        # Holds the open session of each new key until that session is stored in a timeline.
        self._deferred: dict[bytes, WindowResult] = {}
        self._deferred_closed: list[WindowResult] = []

    def _is_expired(self, times: Timestamps) -> Mask:
        return times < self._retention.horizon

    def _prepare(self, records: SortedRecords) -> Callable[[], None]:
        """Group records into sessions, and merge these with the stored sessions that they overlap.

        Return a function that applies the changes.
        """
        if self._prepares_singly and LAST not in records.batch.frame.columns:
            return self._prepare_singly(records)
        self._create_timelines()
        gap_ms = self._window.reach_ms
        times = records.times
        is_new_key = records.is_new_key
        latest = times
        if LAST in records.batch.frame.columns:  # Pre-aggregated rows from different senders may overlap in time.
            latest = _running_maxima(records.ordered.numbers, records.column(LAST))
        is_first = is_new_key | (times - np.roll(latest, 1) >= gap_ms)
        first = np.flatnonzero(is_first)
        ends = (latest[np.append(first[1:], len(times)) - 1] + gap_ms).tolist()
        starts = times[first].tolist()
        new_parts = self._partial(records, is_first)
        offsets = np.append(np.flatnonzero(is_new_key[first]), len(first))
        is_deferred = np.zeros(len(records.keys), np.bool_)
        if self._defers_timelines:
            is_deferred = (np.diff(offsets) == 1) & np.array(self._timelines.are_new(records.keys), np.bool_)
        by_key = is_deferred.tolist()
        by_session = np.repeat(is_deferred, np.diff(offsets)).tolist()
        deferred: Iterator[Any] = zip(
            *(compress(column, by_key) for column in (records.keys, records.groups)),
            *(compress(column, by_session) for column in (starts, ends, new_parts)),
            repeat(ChangeKind.INSERT),
            repeat(revision_headers(0)),
            strict=False,
        )
        others = np.flatnonzero(~is_deferred).tolist()
        bounds = offsets.tolist()
        keys = [records.keys[at] for at in others]
        is_exact = self._exact_times is not None  # With sub-millisecond times, adjacent sessions may overlap.
        changes: list[_Change] = []
        joins: list[_Join] = []
        for at, key, line in zip(others, keys, self._timelines.load(keys), strict=True):
            new = [Entry(ends[index], starts[index], new_parts[index]) for index in range(bounds[at], bounds[at + 1])]
            line.group, end = line.group or records.groups[at], new[0].time
            if line.pages:
                self._timelines.unfold(key, line, new[0].start + 1 - is_exact)
            place = bisect_right(line.entries, new[0].start - is_exact, key=entry_time)
            if place < len(line.entries) or (is_exact and len(new) > 1):
                new = self._joined(key, line, sorted([*line.entries[place:], *new], key=_start), joins)
            changes.append((key, line, place, new, end))
        pieces = [member.parts for _, _, _, members in joins for member in members]
        numbers = [number for number, join in enumerate(joins) for _ in join[3]]
        for join, parts in zip(joins, self._parts.merge(pieces, numbers), strict=True):
            join[2].parts = parts
        return partial(self._apply, changes, joins, list(deferred))

    def _joined(self, key: bytes, line: Timeline, sessions: list[Entry], joins: list[_Join]) -> list[Entry]:
        """Merge the sessions that overlap, and return the new list. Record each merge in `joins`."""
        joined = [sessions[0]]
        members: list[Entry] = []
        for index, session in enumerate(sessions[1:], 1):
            last = joined[-1]
            if session.start > last.time or (
                # At most two sessions start in the same millisecond: a stored one and a new one.
                session.start == last.time and not self._is_within_gap(members or [last], sessions[index : index + 2])
            ):
                joined.append(session)
                members = []
                continue
            if not members:
                members = [last]
                last = joined[-1] = Entry(last.time, last.start, b"")
                joins.append((key, line, last, members))
            members.append(session)
            last.time = max(last.time, session.time)
        return joined

    def _is_within_gap(self, earlier: list[Entry], later: list[Entry]) -> bool:
        """Return whether two adjacent sessions must be merged, judging by their sub-millisecond timestamps."""
        if self._exact_times is None:
            return False
        first, last = self._exact_times
        start = min(self._parts.extreme(session.parts, first) for session in later)
        end = max(self._parts.extreme(session.parts, last) for session in earlier if session.time == later[0].start)
        return bool(start - end < timedelta(milliseconds=self._window.reach_ms))

    def _prepare_singly(self, records: SortedRecords) -> Callable[[], None]:
        """Compute one version of a session per record. Return a function that stores and emits these versions.

        Each record appends its partial aggregate to a list for its session. A record's version is the merge of that
        list, up to and including the record.
        """
        times = records.times.tolist()
        numbers = records.ordered.numbers.tolist()
        parts = self._partial(records, np.ones(len(times), np.bool_))
        lines = self._timelines.load(records.keys)
        for at in np.flatnonzero(records.is_new_key).tolist():
            number = numbers[at]
            lines[number].group = lines[number].group or records.groups[number]
            self._timelines.unfold(records.keys[number], lines[number], times[at] + 1)
        drafts = [line.entries.copy() for line in lines]
        pieces: dict[int, list[bytes]] = {}  # the partial aggregates of each new session, by its id()
        joins: list[_Join] = []
        prefixes = []
        for at in np.argsort(records.ordered.order).tolist():
            number = numbers[at]
            start = times[at]
            end = times[at] + self._window.reach_ms
            place = _overlapping(drafts[number], start, end)
            members = drafts[number][place]
            session = Entry(max([end, *map(entry_time, members)]), min([start, *map(_start, members)]), b"")
            drafts[number][place] = [session]
            *others, longest = sorted([[], *(pieces.pop(id(member), [member.parts]) for member in members)], key=len)
            longest.extend(chain(*others, [parts[at]]))
            pieces[id(session)] = longest
            prefixes.append((longest, len(longest)))
            joins.append((records.keys[number], lines[number], session, members))
        for join, merged in zip(joins, self._parts.merge_prefixes(prefixes), strict=True):
            join[2].parts = merged
        return partial(self._apply_singly, joins)

    def _apply_singly(self, joins: list[_Join]) -> None:
        """Add each prepared session to its key's state, and emit it as an early result."""
        for key, line, session, members in joins:
            for member in members:
                self._absorb(key, line, session, member)
            line.entries[_overlapping(line.entries, session.start, session.time)] = [session]
            if session.time < line.due:
                line.due = session.time
                self._close_timers.added.append((session.time, key))
            self._publish(key, line, session, EMITTED_EARLY)

    def _apply(self, changes: list[_Change], joins: list[_Join], deferred: list[WindowResult]) -> None:
        """Add the prepared sessions to their keys' state, and set the timers for closing and early results."""
        self._deferred = {result[0]: result for result in deferred}
        self._close_timers.added += map(_end_and_key, deferred)
        for key, line, session, members in joins:
            for member in members:
                if member.emitted or member.revision or member.replaces:
                    self._absorb(key, line, session, member)
            if self._long.is_used:
                self._long.join(session, members)
        for key, line, place, entries, end in changes:
            for session in entries if self._long.is_used else ():
                if session.emitted == PENDING:
                    self._long.store_values(key, session)
            line.entries[place:] = entries
            if end < line.due:
                line.due = end
                self._close_timers.added.append((end, key))
            if self._group.early_ms is not None:
                self._changed(key, line, end)

    def _absorb(self, key: bytes, line: Timeline, session: Entry, member: Entry) -> None:
        """Arrange to retract the emitted result of the session `member`, which is being merged into `session`.

        If `member` had closed, its result is retracted now. If it was emitted while still open, that result is
        retracted when `session` is next emitted.
        """
        session.revision = max(session.revision, member.revision + (member.emitted == CLOSED))
        session.replaces += member.replaces
        if member.emitted == EMITTED_EARLY:
            session.replaces += ((member.start, member.time, self._long.snapshot(member)),)
        elif member.emitted == CLOSED:  # Retract now, before downstream windows close.
            parts = self._long.snapshot(member)
            headers = revision_headers(member.revision)  # lets a reader order records from different partitions
            self._results.append((key, line.group, member.start, member.time, parts, ChangeKind.RETRACT, headers))

    def _close(self, keys: list[bytes], until: int) -> Iterator[tuple[int, int]]:
        """Close the sessions of `keys` that end at or before `until`, and set new timers.

        Yield the end time and the size in bytes of the closed sessions.
        """
        deferred = self._deferred
        lines = iter(self._timelines.load([key for key in keys if key not in deferred]))
        for key in keys:
            if (result := deferred.get(key)) is not None:
                # If the session ends later, ignore the timer. It was left over from a deleted session.
                if result[3] <= until:
                    self._results.append(deferred.pop(key))
                    self._deferred_closed.append(result)
                    yield result[3], ENTRY_BYTES + len(key) + len(result[4])
                continue
            line = next(lines)
            if line.due <= until:
                if line.pages:
                    self._timelines.unfold(key, line, line.due)
                entries = line.entries
                place = bisect_left(line.entries, line.due, key=entry_time)
                line.due = NEVER
                for session in entries[place:]:
                    if session.emitted == CLOSED:
                        continue
                    if session.time > until:
                        line.due = session.time
                        break
                    self._publish(key, line, session, CLOSED)
                    self._delete_timers.added.append((session.time, key))
                    yield session.time, ENTRY_BYTES + len(key) + len(session.parts)
                    if session.values is not None:
                        self._long.close(session.time, session.values)
                        yield session.time, session.values.size
            if line.due != NEVER:
                self._close_timers.added.append((line.due, key))

    def _emit_early(self, keys: list[bytes]) -> None:
        """Emit early results for the keys' open sessions that have changed."""
        for key, line in zip(keys, self._timelines.load(keys), strict=True):
            self._timelines.unfold(key, line, line.changed)
            line.changed = NEVER
            for session in line.entries:
                if session.emitted == PENDING:
                    self._publish(key, line, session, EMITTED_EARLY)

    def _publish(self, key: bytes, line: Timeline, session: Entry, kind: int) -> None:
        """Queue a session's result, after retractions of the results it replaces. `kind` is EMITTED_EARLY or CLOSED."""
        results = self._results
        group = line.group
        for start, end, parts in session.replaces:
            results.append((key, group, start, end, parts, ChangeKind.RETRACT, EARLY))
        parts = self._long.snapshot(session)
        if session.emitted == EMITTED_EARLY:
            results.append((key, group, session.start, session.time, parts, ChangeKind.UPDATE_BEFORE, EARLY))
        headers = EARLY if kind == EMITTED_EARLY else revision_headers(session.revision)
        results.append((key, group, session.start, session.time, parts, ChangeKind.INSERT, headers))
        session.emitted = kind
        session.replaces = ()

    def _stored(self, key: bytes, since: int, until: int) -> list[WindowResult]:
        """Return a key's sessions whose end time is between `since` and `until`, inclusive."""
        line = self._timelines.read(key, since)
        wanted = (session for session in line.entries if since <= session.time <= until)
        return [
            (key, line.group, session.start, session.time, self._long.snapshot(session), ChangeKind.INSERT, None)
            for session in wanted
        ]

    def _aggregates(self, parts: Sequence[bytes]) -> pl.DataFrame:
        """Compute the final aggregate values from the encoded states of sessions."""
        return self._long.finish(parts)

    def _create_timelines(self) -> None:
        """Store the sessions of new keys, which were kept in memory until the end of the commit.

        Sessions that have already expired are skipped.
        """
        create = self._timelines.create
        horizon = self._retention.horizon
        for key, group, start, end, parts, _, _ in self._deferred.values():
            create(key, Timeline([Entry(end, start, parts)], end, group))
        for key, group, start, end, parts, _, _ in self._deferred_closed:
            if end > horizon:
                create(key, Timeline([Entry(end, start, parts, CLOSED)], NEVER, group))
                self._delete_timers.added.append((end, key))
        self._deferred = {}
        self._deferred_closed = []

    def _delete(self, most: int) -> int:
        # Store the deferred sessions now. Every commit calls `_delete`, and by then it is known which sessions have
        # expired.
        self._create_timelines()
        return super()._delete(most) + (self._long.delete(self._retention.horizon, most) if self._long.is_used else 0)


def _overlapping(sessions: list[Entry], start: int, end: int) -> slice:
    """Return the slice of the sorted sessions that overlap `[start, end)`."""
    return slice(bisect_right(sessions, start, key=entry_time), bisect_left(sessions, end, key=_start))


def _running_maxima(numbers: Numbers, times: Timestamps) -> Timestamps:
    """Return the running maximum of `times` within each group. `numbers` holds the groups, in ascending order."""
    order = sort_order(numbers, times)
    ranks = np.empty(len(times), np.int64)
    ranks[order] = np.arange(len(times))
    return times[order[np.maximum.accumulate(ranks)]]
