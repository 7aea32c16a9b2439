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
from operator import and_, attrgetter, itemgetter, not_
from typing import Any, NamedTuple

import numpy as np
import polars as pl

from moldau.streams.aggregation.partial.result_headers import EARLY, revision_headers
from moldau.streams.aggregation.partial.window_assignment import Mask
from moldau.streams.aggregation.session_sliding.base import ENTRY_BYTES, DynamicWindows, SortedRecords, WindowResult
from moldau.streams.aggregation.session_sliding.fragments import LAST, SessionCombiner, combiner_of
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
from moldau.streams.aggregation.session_sliding.window_partition import WindowPartition
from moldau.streams.columnar.batch import ChangeKind
from moldau.streams.columnar.grouping import sort_order
from moldau.streams.columnar.records import Numbers
from moldau.streams.dsl.column_layout import ColumnLayout
from moldau.streams.dsl.windowing import SessionNode
from moldau.streams.dsl.windows import Session
from moldau.streams.execution.operator import OperatorContext, StepContext
from moldau.streams.execution.stream_time import Timestamps
from moldau.streams.state.keyed_store import KeyedStore

_start = attrgetter("start")
_end_and_key = itemgetter(3, 0)

# Key, timeline, index of the first replaced entry, the new entries, and the end of the first new session.
_Change = tuple[bytes, Timeline, int, list[Entry], int]
_Join = tuple[bytes, Timeline, Entry, list[Entry]]  # key, timeline, merged session, its members


class _NewSessions(NamedTuple):
    """The sessions that a batch forms by itself. `offsets` has the index of each key's first one, and their number."""

    offsets: list[int]
    starts: list[int]
    ends: list[int]
    parts: list[bytes]
    is_single: list[bool]  # for each key, whether it has only one


class _Plan(NamedTuple):
    """The prepared changes of one partition."""

    state: SessionPartition
    changes: list[_Change]
    joins: list[_Join]
    deferred: list[WindowResult]


class SessionPartition(WindowPartition):
    """Adds the values of long sessions, and the sessions that are not in a timeline yet."""

    def __init__(self, context: OperatorContext, store: KeyedStore, long: LongSessions) -> None:
        super().__init__(context, store)
        self.long = long
        # Holds the open session of each new key until that session is stored in a timeline.
        self.deferred: dict[bytes, WindowResult] = {}
        self.deferred_closed: list[WindowResult] = []


class Sessions(DynamicWindows[SessionPartition]):
    """Aggregates each key's records into sessions, which are separated by gaps of inactivity."""

    _END_OFFSET = -1

    def __init__(self, node: SessionNode, context: StepContext) -> None:
        """Set up the operator that aggregates each key's records into session windows."""
        super().__init__(node, context)
        assert isinstance(self._window, Session)
        self._final_delay_ms = self._window.gap_ms
        self._backdated_ms = self._window.gap_ms - 1 if self._window.at_last_record else 0
        self._exact_times = self._window.exact_times
        self._long = self._long_sessions(KeyedStore())  # only for results, which need no store
        # Per-record results can usually be computed in bulk. That is not possible with user functions, or with
        # aggregates that `LongSessions` stores, such as `collect`. In these two cases, a session must be fully updated
        # before the next record is added.
        self._prepares_singly = self._group.emits_each and not (self._long.is_used or self._what.calls_functions)
        self._defers_timelines = self._group.early_ms is None and not self._long.is_used
        self._queues_ahead = self._group.early_ms is None and self.combiner(node, context.plan.layout) is not None

    @staticmethod
    def combiner(node: SessionNode, layout: ColumnLayout) -> SessionCombiner | None:
        return combiner_of(node, layout)

    def _new_state(self, context: OperatorContext, store: KeyedStore) -> SessionPartition:
        return SessionPartition(context, store, self._long_sessions(store))

    def _long_sessions(self, store: KeyedStore) -> LongSessions:
        return LongSessions(self._what, self._parts, store, self._context.plan.layout)

    def _is_expired(self, times: Timestamps, horizons: Timestamps | int) -> Mask:
        return times < horizons

    def _prepare(self, records: SortedRecords) -> Callable[[], None]:
        """Group records into sessions, and merge these with the stored sessions that they overlap.

        Return a function that applies the changes.
        """
        if self._prepares_singly and LAST not in records.batch.frame.columns:
            return self._prepare_singly(records)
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
        new = _NewSessions(offsets.tolist(), starts, ends, new_parts, (np.diff(offsets) == 1).tolist())
        plans = [self._planned(self._states[owner], records, new, slice(*keys)) for owner, *keys in records.spans]
        joins = [join for plan in plans for join in plan.joins]
        pieces = [member.parts for _, _, _, members in joins for member in members]
        numbers = [number for number, join in enumerate(joins) for _ in join[3]]
        for join, parts in zip(joins, self._parts.merge(pieces, numbers), strict=True):
            join[2].parts = parts
        return partial(self._apply, plans)

    def _planned(self, state: SessionPartition, records: SortedRecords, new: _NewSessions, part: slice) -> _Plan:
        """Plan how the new sessions of one partition change its timelines. `part` has the numbers of its keys."""
        self._create_timelines(state)
        keys = records.keys[part]
        is_deferred = [False] * len(keys)
        if self._defers_timelines:
            is_deferred = list(map(and_, new.is_single[part], state.timelines.are_new(keys)))
        firsts = list(compress(new.offsets[part], is_deferred))
        deferred: Iterator[Any] = zip(
            compress(keys, is_deferred),
            compress(records.groups[part], is_deferred),
            *(map(column.__getitem__, firsts) for column in (new.starts, new.ends, new.parts)),
            repeat(ChangeKind.INSERT),
            repeat(revision_headers(0)),
            repeat(state.partition),
            strict=False,
        )
        plan = _Plan(state, [], [], list(deferred))
        others = list(compress(range(part.start, part.stop), map(not_, is_deferred)))
        keys = [records.keys[at] for at in others]
        is_exact = self._exact_times is not None  # With sub-millisecond times, adjacent sessions may overlap.
        bounds, starts, ends, parts, _ = new
        for at, key, line in zip(others, keys, state.timelines.load(keys), strict=True):
            added = [Entry(ends[index], starts[index], parts[index]) for index in range(bounds[at], bounds[at + 1])]
            line.group = line.group or records.groups[at]
            end = added[0].time
            if line.pages:
                state.timelines.unfold(key, line, added[0].start + 1 - is_exact)
            place = bisect_right(line.entries, added[0].start - is_exact, key=entry_time)
            if place < len(line.entries) or (is_exact and len(added) > 1):
                added = self._joined(key, line, sorted([*line.entries[place:], *added], key=_start), plan.joins)
            plan.changes.append((key, line, place, added, end))
        return plan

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
        states, _, lines = zip(*self._loaded(records), strict=True)
        for at in np.flatnonzero(records.is_new_key).tolist():
            number = numbers[at]
            lines[number].group = lines[number].group or records.groups[number]
            states[number].timelines.unfold(records.keys[number], lines[number], times[at] + 1)
        drafts = [line.entries.copy() for line in lines]
        pieces: dict[int, list[bytes]] = {}  # the partial aggregates of each new session, by its id()
        joins: list[_Join] = []
        prefixes = []
        owners = []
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
            owners.append(states[number])
        for join, merged in zip(joins, self._parts.merge_prefixes(prefixes), strict=True):
            join[2].parts = merged
        return partial(self._apply_singly, owners, joins)

    def _apply_singly(self, owners: list[SessionPartition], joins: list[_Join]) -> None:
        """Add each prepared session to its key's state, and emit it as an early result."""
        for state, (key, line, session, members) in zip(owners, joins, strict=True):
            for member in members:
                self._absorb(state, key, line, session, member)
            line.entries[_overlapping(line.entries, session.start, session.time)] = [session]
            if session.time < line.due:
                line.due = session.time
                state.close_timers.added.append((session.time, key))
            self._publish(state, key, line, session, EMITTED_EARLY)

    def _apply(self, plans: list[_Plan]) -> None:
        for plan in plans:
            self._apply_plan(plan)

    def _apply_plan(self, plan: _Plan) -> None:
        """Add the prepared sessions to their keys' state, and set the timers for closing and early results."""
        state, changes, joins, deferred = plan
        state.deferred = {result[0]: result for result in deferred}
        state.close_timers.added += map(_end_and_key, deferred)
        for key, line, session, members in joins:
            for member in members:
                if member.emitted or member.revision or member.replaces:
                    self._absorb(state, key, line, session, member)
            if state.long.is_used:
                state.long.join(session, members)
        for key, line, place, entries, end in changes:
            for session in entries if state.long.is_used else ():
                if session.emitted == PENDING:
                    state.long.store_values(key, session)
            line.entries[place:] = entries
            if end < line.due:
                line.due = end
                state.close_timers.added.append((end, key))
            if self._group.early_ms is not None:
                self._changed(state, key, line, end)

    def _absorb(self, state: SessionPartition, key: bytes, line: Timeline, session: Entry, member: Entry) -> None:
        """Arrange to retract the emitted result of the session `member`, which is being merged into `session`.

        If `member` had closed, its result is retracted now. If it was emitted while still open, that result is
        retracted when `session` is next emitted.
        """
        session.revision = max(session.revision, member.revision + (member.emitted == CLOSED))
        session.replaces += member.replaces
        if member.emitted == EMITTED_EARLY:
            session.replaces += ((member.start, member.time, state.long.snapshot(member)),)
        elif member.emitted == CLOSED:  # Retract now, before downstream windows close.
            parts = state.long.snapshot(member)
            headers = revision_headers(member.revision)  # lets a reader order records from different partitions
            window = key, line.group, member.start, member.time, parts
            self._results.append((*window, ChangeKind.RETRACT, headers, state.partition))

    def _close(self, state: SessionPartition, keys: list[bytes], until: int) -> Iterator[tuple[int, int]]:
        """Close the sessions of `keys` that end at or before `until`, and set new timers.

        Yield the end time and the size in bytes of the closed sessions.
        """
        deferred = state.deferred
        lines = iter(state.timelines.load([key for key in keys if key not in deferred]))
        for key in keys:
            if (result := deferred.get(key)) is not None:
                # If the session ends later, ignore the timer. It was left over from a deleted session.
                if result[3] <= until:
                    self._results.append(deferred.pop(key))
                    state.deferred_closed.append(result)
                    yield result[3], ENTRY_BYTES + len(key) + len(result[4])
                continue
            line = next(lines)
            if line.due <= until:
                if line.pages:
                    state.timelines.unfold(key, line, line.due)
                entries = line.entries
                place = bisect_left(line.entries, line.due, key=entry_time)
                line.due = NEVER
                for session in entries[place:]:
                    if session.emitted == CLOSED:
                        continue
                    if session.time > until:
                        line.due = session.time
                        break
                    self._publish(state, key, line, session, CLOSED)
                    state.delete_timers.added.append((session.time, key))
                    yield session.time, ENTRY_BYTES + len(key) + len(session.parts)
                    if session.values is not None:
                        state.long.close(session.time, session.values)
                        yield session.time, session.values.size
            if line.due != NEVER:
                state.close_timers.added.append((line.due, key))

    def _emit_early(self, state: SessionPartition, keys: list[bytes]) -> None:
        """Emit early results for the keys' open sessions that have changed."""
        for key, line in zip(keys, state.timelines.load(keys), strict=True):
            state.timelines.unfold(key, line, line.changed)
            line.changed = NEVER
            for session in line.entries:
                if session.emitted == PENDING:
                    self._publish(state, key, line, session, EMITTED_EARLY)

    def _publish(self, state: SessionPartition, key: bytes, line: Timeline, session: Entry, kind: int) -> None:
        """Queue a session's result, after retractions of the results it replaces. `kind` is EMITTED_EARLY or CLOSED."""
        results = self._results
        group = line.group
        owner = state.partition
        for start, end, parts in session.replaces:
            results.append((key, group, start, end, parts, ChangeKind.RETRACT, EARLY, owner))
        parts = state.long.snapshot(session)
        if session.emitted == EMITTED_EARLY:
            results.append((key, group, session.start, session.time, parts, ChangeKind.UPDATE_BEFORE, EARLY, owner))
        headers = EARLY if kind == EMITTED_EARLY else revision_headers(session.revision)
        results.append((key, group, session.start, session.time, parts, ChangeKind.INSERT, headers, owner))
        session.emitted = kind
        session.replaces = ()

    def _stored(self, state: SessionPartition, key: bytes, since: int, until: int) -> list[WindowResult]:
        """Return a key's sessions whose end time is between `since` and `until`, inclusive."""
        line = state.timelines.read(key, since)
        wanted = (session for session in line.entries if since <= session.time <= until)
        rest = ChangeKind.INSERT, None, state.partition
        return [(key, line.group, each.start, each.time, state.long.snapshot(each), *rest) for each in wanted]

    def _aggregates(self, parts: Sequence[bytes]) -> pl.DataFrame:
        """Compute the final aggregate values from the encoded states of sessions."""
        return self._long.finish(parts)

    def _create_timelines(self, state: SessionPartition) -> None:
        """Store the sessions of new keys, which were kept in memory until the end of the commit.

        Sessions that have already expired are skipped.
        """
        create = state.timelines.create
        horizon = state.retention.horizon
        for key, group, start, end, parts, _, _, _ in state.deferred.values():
            create(key, Timeline([Entry(end, start, parts)], end, group))
        for key, group, start, end, parts, _, _, _ in state.deferred_closed:
            if end > horizon:
                create(key, Timeline([Entry(end, start, parts, CLOSED)], NEVER, group))
                state.delete_timers.added.append((end, key))
        state.deferred = {}
        state.deferred_closed = []

    def _delete(self, state: SessionPartition, most: int) -> int:
        # Store the deferred sessions now. Every commit calls `_delete`, and by then it is known which sessions have
        # expired.
        self._create_timelines(state)
        count = super()._delete(state, most)
        return count + state.long.delete(state.retention.horizon, most) if state.long.is_used else count


def _overlapping(sessions: list[Entry], start: int, end: int) -> slice:
    """Return the slice of the sorted sessions that overlap `[start, end)`."""
    return slice(bisect_right(sessions, start, key=entry_time), bisect_left(sessions, end, key=_start))


def _running_maxima(numbers: Numbers, times: Timestamps) -> Timestamps:
    """Return the running maximum of `times` within each group. `numbers` holds the groups, in ascending order."""
    order = sort_order(numbers, times)
    ranks = np.empty(len(times), np.int64)
    ranks[order] = np.arange(len(times))
    return times[order[np.maximum.accumulate(ranks)]]
