"""Joins two streams. Each commit's records are looked up in the stored rows of the other side, and then stored.

`join_partition` describes the store, and `state/partitioned_rows.py` how a row's SEQUENCE names its partition.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import count, repeat
from operator import gt, lt
from typing import Any

import numpy as np
import polars as pl

from moldau.streams.aggregation.partial.partial_aggregates import OFFSET, PARTITION
from moldau.streams.columnar.batch import CHANGE, KEY, STREAM_TIME, TIME, ChangeKind, concat_rows, internal_columns
from moldau.streams.columnar.frames import drop_columns, select_columns, take_columns, take_rows
from moldau.streams.columnar.grouping import sort_order
from moldau.streams.columnar.keys import integer_keys, partitions_of
from moldau.streams.columnar.owners import TASK, task_column, values_by_owner, with_tasks
from moldau.streams.columnar.polars_expressions import DTYPES
from moldau.streams.dsl.join_results import LEFT, LEFT_ONLY, RIGHT
from moldau.streams.dsl.stream_joins import FOREVER, StreamJoinNode
from moldau.streams.execution.error_handling import EXPIRED, reported_row
from moldau.streams.execution.input_rows import InputRows
from moldau.streams.execution.operator import (
    GROUP_KEY,
    TOPIC,
    VALUE,
    InputProgress,
    Operator,
    OperatorContext,
    StepContext,
    optional_values,
    without_late,
)
from moldau.streams.execution.step_kind import Traits
from moldau.streams.operators.joins.join_partition import JoinPartition
from moldau.streams.operators.joins.pairs import PairTest
from moldau.streams.state.partitioned_rows import SEQUENCE_BITS, SEQUENCE_MASK, PartitionedRows
from moldau.streams.state.row_queue import peek_queues
from moldau.streams.state.sorted_rows import CODE, SEQUENCE, Numbers, in_order, row_order
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress

_PLACES = (TOPIC, PARTITION, OFFSET)
_KEY_CODE = "\0key_code"  # keeps the join key's sort value while the rows are sorted by closing time
_VALUES = ("\0left", "\0right")
_ORDER = ("\0later", "\0earlier")  # the sequence numbers of a result's two input rows
_OWN = {GROUP_KEY, KEY, TIME, STREAM_TIME, CHANGE, CODE, SEQUENCE, VALUE, TASK, *_PLACES}
_QUEUED_ROWS = 1 << 14
_SIDES = (LEFT, RIGHT)
# With at least this many rows, the search for partners covers the join's time interval in growing slices.
_SLICED_ROWS = 64
# The slices cover 1/4096 of the time interval, then 1/256, then 1/16, and finally all of it.
_SLICE_SHIFTS = (12, 8, 4, 0)

PairFilter = Callable[[int, int], bool]  # takes the sequence numbers of a row and its partner
TimeRange = tuple[Numbers, Numbers]


def every_pair(_own: int, _partner: int) -> bool:
    return True


class StreamJoinOperator(Operator[JoinPartition]):
    """Joins the records of two streams that have equal keys and are close in time."""

    def __init__(self, node: StreamJoinNode, context: StepContext) -> None:
        """Set up a join of two streams, which pairs records with equal keys and nearby times."""
        super().__init__(node, context)
        self._node = node
        self._bound = node.bound
        self._test = None if node.where is None else PairTest(node.where)
        self._has_pairs = node.how not in LEFT_ONLY
        self._fields = [node.stored_fields(side) for side in _SIDES]
        self._columns = [{VALUE: "whole values"} if typed is None else typed for typed in self._typed_fields()]
        # Whether every unmatched result may have to be retracted later. If false, an unmatched result can be retracted
        # only until the watermark has passed it.
        self._always_revises = node.is_eager or any(side.is_updating for side in node.sides)
        self._keeps_stream_time = node.is_eager and not node.is_updating and node.time_side is None
        self._candidates: tuple[list[pl.DataFrame], list[pl.DataFrame]] = ([], [])  # possibly unmatched rows, by side
        self._retracted: list[pl.DataFrame] = []
        self._results: list[pl.DataFrame] = []
        self._select([])

    @staticmethod
    def traits(_node: StreamJoinNode) -> Traits:
        return Traits(sender_inputs=(), needs_result_offsets=False)

    def open(self, context: OperatorContext) -> JoinPartition:
        return JoinPartition(self._node, context, self._columns)

    def closing_time(self, time: int) -> int:
        waiting = (side for side in _SIDES if self._is_outer(side) and not self._node.is_eager)
        return max((int(self._bound.closing(side, time - 1)) + 1 for side in waiting), default=UNKNOWN)

    def advance(
        self, states: Mapping[int, JoinPartition], inputs: Sequence[InputRows], progress: InputProgress, now_ms: int
    ) -> list[TimeProgress]:
        """Join the new records, emit the results, and evict old rows. Return the outputs' time progress."""
        time = progress.combined
        self._select(list(states.values()))
        self._join(inputs, time)
        self._queue_results()
        self._context.in_pieces(self._emit)
        self._select([])
        awaited = [self._is_awaited(side) for side in _SIDES]
        output = time._replace(shown=self._output_time(time.shown), closing=self._output_time(time.closing))
        results = []
        for state in states.values():
            if self._bound.grace_ms != FOREVER:
                state.evict(time, now_ms, awaited)
            state.save()
            is_held = time.idle and self._holds_results(state, time.closing)
            results.append(state.output.limited(output._replace(idle=False) if is_held else output))
        return results

    def _select(self, states: Sequence[JoinPartition]) -> None:
        """Make the other methods work on these partitions."""
        self._states = states
        self._rows = [PartitionedRows([state.rows[side] for state in states]) for side in _SIDES]
        self._waiting = [PartitionedRows([state.waiting[side] for state in states]) for side in _SIDES]
        self._unmatched = [PartitionedRows([state.unmatched[side] for state in states]) for side in _SIDES]

    def _join(self, inputs: Sequence[InputRows], time: TimeProgress) -> None:
        """Store the new records, and collect the results."""
        numbered = [(rows.input, self._numbered(rows)) for rows in inputs]
        new = [self._accepted(side, [frame for at, frame in numbered if at == side]) for side in _SIDES]
        for side, frame in enumerate(new):
            if frame is not None and CHANGE in frame.columns:
                new[side] = self._retract(side, frame)
        # Semi and anti joins insert the right side first, so that the search for a left row can stop at its first
        # partner.
        for side in _SIDES if self._has_pairs else (RIGHT, LEFT):
            if (frame := new[side]) is not None and frame.height:
                self._insert(side, frame)
        for side in _SIDES:
            if self._is_outer(side):
                self._close(side, time)

    # Input.

    def _numbered(self, rows: InputRows) -> pl.DataFrame:
        """Return input rows with the columns TASK and SEQUENCE. Each partition numbers them in the order of arrival."""
        size = rows.frame.height
        positions = {state.partition: position for position, state in enumerate(self._states)}
        counts = {rows.owners: size} if isinstance(rows.owners, int) else Counter(rows.owners.tolist())
        firsts = {}
        for partition, added in counts.items():
            counters = self._states[positions[partition]].counters
            firsts[partition] = counters.sequence | positions[partition] << SEQUENCE_BITS
            counters.sequence += added
        if isinstance(rows.owners, int):
            sequences = np.arange(firsts[rows.owners], firsts[rows.owners] + size)
        else:
            numbers = {partition: count(first) for partition, first in firsts.items()}
            sequences = np.array([next(numbers[partition]) for partition in rows.owners.tolist()])
        if rows.input == RIGHT and (causes := self._context.clock.causes):
            causes.note(self._context.plan.step, rows.frame, self._row_ids(sequences.tolist()), repeat(0))
        return rows.frame.hstack([task_column(rows.owners, size), pl.Series(SEQUENCE, sequences)])

    def _accepted(self, side: int, frames: list[pl.DataFrame]) -> pl.DataFrame | None:
        """Take a side's new records, drop the late and expired ones, and add each key's integer sort value.

        Records without a join key are not returned, but queued as unmatched results.
        """
        if not frames:
            return None
        frame = concat_rows(frames)
        times = frame[TIME].to_numpy()
        deadlines = self._bound.deadline(times)
        evicted = values_by_owner({state.partition: state.counters.evicted[1 - side] for state in self._states}, frame)
        is_expired = self._bound.earliest(side, times) <= evicted
        if self._node.is_updating and not self._always_revises:
            finals = values_by_owner({state.partition: state.counters.final for state in self._states}, frame)
            is_expired |= deadlines < finals
        frame = without_late(self._context, frame, frame[STREAM_TIME].to_numpy() > deadlines, is_expired)
        if frame[GROUP_KEY].null_count():
            self._pass_without_key(side, frame.filter(pl.col(GROUP_KEY).is_null()))
            frame = frame.drop_nulls(GROUP_KEY)
        if self._node.has_int_key:
            codes = frame.drop_in_place(GROUP_KEY).cast(pl.String).cast(pl.Int64).alias(CODE)
        else:
            codes = pl.Series(CODE, partitions_of(frame[GROUP_KEY], 1 << 31))
        return frame.hstack([codes])

    def _pass_without_key(self, side: int, frame: pl.DataFrame) -> None:
        """Queue records without a join key as unmatched results. Only an outer side receives such records.

        Such records can never match, so they need not wait.
        """
        result = self._alone(side, frame)
        if CHANGE in frame.columns:
            kinds = np.where(frame[CHANGE].to_numpy() < 0, ChangeKind.RETRACT, ChangeKind.INSERT)
            result = result.hstack([pl.Series(CHANGE, kinds, pl.Int8)])
        self._results.append(result)

    def _stored(self, side: int, frame: pl.DataFrame) -> pl.DataFrame:
        """Select the columns that the join stores for a side. Only the left side keeps headers and other metadata."""
        names = [CODE, TIME, SEQUENCE, *self._columns[side]]
        names += [] if self._node.has_int_key else [GROUP_KEY]
        names += [STREAM_TIME] if self._keeps_stream_time else []
        names += [KEY] if self._node.sides[side].is_updating else []
        return select_columns(frame, [*names, *(_passed_on(frame) if side == LEFT else ())])

    def _insert(self, side: int, frame: pl.DataFrame) -> None:
        """Join new rows with the stored rows of the other side, and store them.

        A stored row may already have been emitted as unmatched. If a new row matches it, that result is retracted.
        """
        order = row_order(frame)
        other = 1 - side
        stored = take_rows(self._stored(side, frame), order)
        reports = None if self._has_pairs else every_pair
        if matches := self._partners(side, stored, self._unmatched[other], reports):
            matched = self._unmatched[other].remove(matches[1])
            assert matched is not None
            self._retracted.append(self._alone(other, matched))
        # A `where` condition gets the full input rows, so that a failure can be reported with the record's offset.
        located = stored if self._test is None else take_rows(frame, order)
        if self._has_pairs:
            if matches := self._partners(side, located, self._rows[other], every_pair):
                places = take_columns([frame[name] for name in _PLACES if name in frame.columns], order[matches[0]])
                self._results.append(self._pairs(side, take_rows(stored, matches[0]).hstack(places), matches[1]))
            if self._is_outer(side):
                self._candidates[side].append(without_matches(stored, matches))
        # If `where` raises for a pair, report the error here only if the right row arrived before the left row.
        # `_close` reports the errors of the other pairs.
        elif side == LEFT:
            self._candidates[side].append(stored[self._lacking_partners(located, gt)])
        self._rows[side].add(stored)

    def _lacking_partners(self, frame: pl.DataFrame, reports: PairFilter) -> Numbers:
        """Return the indexes of the left rows without a partner.

        The time interval is searched in growing slices, because listing all pairs of a frequent key would take
        quadratic time.
        """
        times = frame[TIME].to_numpy()
        indexes = np.arange(frame.height)
        first = self._bound.earliest(LEFT, times)
        last = self._bound.latest(LEFT, times)
        is_sliced = frame.height >= _SLICED_ROWS and self._bound.grace_ms != FOREVER
        start = first
        for shift in _SLICE_SHIFTS if is_sliced else (0,):
            stop = first + ((last - first) >> shift) if shift else last
            if len(indexes) and start[0] <= stop[0]:
                between = start[indexes], stop[indexes]
                if matches := self._partners(LEFT, frame[indexes], self._rows[RIGHT], reports, between):
                    indexes = np.delete(indexes, matches[0])
                start = stop + 1
        return indexes

    def _partners(
        self,
        side: int,
        frame: pl.DataFrame,
        rows: PartitionedRows,
        reports: PairFilter | None = None,
        between: TimeRange | None = None,
    ) -> tuple[Numbers, pl.DataFrame] | None:
        """Find the stored rows that match the sorted rows of `frame` by key, time and `where` condition.

        Return two sequences with one item per matching pair: the indexes into `frame`, and the stored rows. Return None
        if nothing matches. If the condition raises for a pair, the function `reports` decides whether that error is
        reported. `between` overrides the join's time bounds.
        """
        near = self._near(side, frame, rows, between)
        if near is None or self._test is None:
            return near
        indexes, partners = near
        left, right = (frame[indexes], partners) if side == LEFT else (partners, frame[indexes])
        if None in self._fields:
            outcomes = self._test.of_values(self._context.values(LEFT, left), self._context.values(RIGHT, right))
        else:
            columns = [left[TIME], *self._values(LEFT, left), *self._values(RIGHT, right)]
            outcomes = self._test.of_columns(pl.DataFrame(columns))
        for pair, outcome in enumerate(outcomes):
            if reports and isinstance(outcome, BaseException):
                record = frame[int(indexes[pair])]
                if reports(record[SEQUENCE][0], partners[SEQUENCE][pair]):
                    partition = self._partition_of(record[SEQUENCE][0])
                    row = {GROUP_KEY: self._keys(record)[0], TASK: partition, **reported_row(record)}
                    self._context.fail(side, row, outcome)  # type: ignore[arg-type]
        is_match = np.array([outcome is True for outcome in outcomes])
        return (indexes[is_match], partners.filter(is_match)) if is_match.any() else None

    def _near(
        self, side: int, frame: pl.DataFrame, rows: PartitionedRows, between: TimeRange | None
    ) -> tuple[Numbers, pl.DataFrame] | None:
        """Find the stored rows that match by key and time. Return indexes into `frame` and the rows, or None."""
        if not rows:
            return None
        times = frame[TIME].to_numpy()
        between = between or (self._bound.earliest(side, times), self._bound.latest(side, times))
        matches = rows.find(frame[SEQUENCE].to_numpy(), frame[CODE].to_numpy(), *between)
        if matches is None or self._node.has_int_key:
            return matches
        at, partners = matches
        is_equal = (frame[GROUP_KEY][at] == partners[GROUP_KEY]).to_numpy()
        if is_equal.all():
            return matches
        return (at[is_equal], partners.filter(is_equal)) if is_equal.any() else None

    # Retractions in the input.

    def _retract(self, side: int, frame: pl.DataFrame) -> pl.DataFrame:
        """Apply the retractions in `frame`, and return the remaining inserts."""
        is_retraction = pl.col(CHANGE) < 0
        retractions = frame.filter(is_retraction)
        added = frame.filter(~is_retraction)
        if not retractions.height:
            return added
        codes, firsts = np.unique(retractions[CODE].to_numpy(), return_index=True)  # A code has only one partition.
        always = np.full(len(codes), UNKNOWN), np.full(len(codes), -UNKNOWN)
        stored = self._rows[side].find(retractions[SEQUENCE].to_numpy()[firsts], codes, *always)
        known = added if stored is None else pl.concat([stored[1], self._stored(side, added)], how="diagonal")
        sequences = np.fromiter(self._originals(side, retractions, known), np.int64, retractions.height)
        if (sequences < 0).any():
            self._context.drop(EXPIRED, retractions.filter(sequences < 0).drop(SEQUENCE, CODE))
        if stored is not None and (gone := stored[1].filter(np.isin(stored[1][SEQUENCE].to_numpy(), sequences))).height:
            self._remove(side, in_order(gone))
        return added.filter(~np.isin(added[SEQUENCE].to_numpy(), sequences))

    def _originals(self, side: int, retractions: pl.DataFrame, known: pl.DataFrame) -> Iterator[int]:
        """Yield the sequence number of each retraction's original row. Yield -1 if that row is not found.

        A retraction refers to the latest equal row before it. The times need not be equal, because a table without
        windows retracts a row at a later time.
        """
        names = [CODE, KEY, *self._columns[side]]
        numbered = retractions.select(names).unique().with_row_index(_ORDER[0])
        equal: dict[int, list[tuple[int, int]]] = {}

        def identified(frame: pl.DataFrame) -> Iterator[tuple[Any, ...]]:
            both = frame.join(numbered, on=names, nulls_equal=True, maintain_order="left")
            return both.select(_ORDER[0], TIME, SEQUENCE).iter_rows()

        for number, time, sequence in identified(known):
            equal.setdefault(number, []).append((time, sequence))
        for number, time, sequence in identified(retractions):
            rows = equal.get(number, [])
            original = max((row for row in rows if row[0] <= time and row[1] < sequence), default=None)
            if original is not None:
                rows.remove(original)
            yield -1 if original is None else original[1]

    def _remove(self, side: int, rows: pl.DataFrame) -> None:
        """Delete retracted rows, and retract their results. Their partners may become unmatched."""
        other = 1 - side
        self._rows[side].remove(rows)
        if self._is_outer(side):
            self._waiting[side].remove(self._by_closing(side, rows))
            if (emitted := self._unmatched[side].remove(rows)) is not None:
                self._retracted.append(self._alone(side, emitted))
            candidates = self._candidates[side]
            candidates[:] = [frame.join(rows, on=SEQUENCE, how="anti") for frame in candidates]
        if matches := self._partners(side, rows, self._rows[other]):
            if self._has_pairs:
                self._retracted.append(self._pairs(side, rows[matches[0]], matches[1]))
            if self._is_outer(other):
                partners = matches[1].unique(SEQUENCE)
                self._waiting[other].remove(self._by_closing(other, partners))
                self._candidates[other].append(partners)

    # Rows without a partner.

    def _by_closing(self, side: int, rows: pl.DataFrame) -> pl.DataFrame:
        """Make rows sort by the time at which they stop waiting for a match, instead of by their key.

        The key's sort value moves to another column.
        """
        closings = self._bound.closing(side, rows[TIME].to_numpy())
        return rows.rename({CODE: _KEY_CODE}).hstack([pl.Series(CODE, closings)])

    def _close(self, side: int, time: TimeProgress) -> None:
        """Emit the rows of an outer side that have no partner and need not wait for one any longer."""
        due = [frame for frame in self._candidates[side] if frame.height]
        waiting = self._waiting[side]
        self._candidates[side].clear()
        if not self._node.is_eager:
            taken = waiting.take_before(time.closing)
            if due:
                rows = self._by_closing(side, pl.concat(due, how="diagonal"))
                taken.append(rows.filter(pl.col(CODE) < time.closing))
                waiting.add(in_order(rows.filter(pl.col(CODE) >= time.closing)))
            due = [frame.drop(CODE).rename({_KEY_CODE: CODE}) for frame in taken if frame.height]
            for state in self._states:
                state.counters.final = max(state.counters.final, time.shown)
        if not due:
            return
        rows = in_order(pl.concat(due, how="diagonal"))
        if self._has_pairs:
            rows = without_matches(rows, self._partners(side, rows, self._rows[1 - side]))
        else:
            rows = rows[self._lacking_partners(rows, lt)]
        self._results.append(self._alone(side, rows))
        if not self._always_revises:
            rows = rows.filter(self._bound.closing(side, rows[TIME].to_numpy()) >= time.shown)
        self._unmatched[side].add(rows)

    # Output.

    def _pairs(self, side: int, own: pl.DataFrame, others: pl.DataFrame) -> pl.DataFrame:
        """Build the results for pairs of rows. `own` is from `side`, and its offsets are used to report failures."""
        left, right = (own, others) if side == LEFT else (others, own)
        sequences = own[SEQUENCE].to_numpy(), others[SEQUENCE].to_numpy()
        times = (TIME, STREAM_TIME) if self._keeps_stream_time else (TIME,)
        if self._node.time_side is None:
            stamps = [pl.Series(name, np.maximum(own[name].to_numpy(), others[name].to_numpy())) for name in times]
        else:
            stamps = [(left, right)[self._node.time_side][TIME]]
        order = [pl.Series(_ORDER[0], np.maximum(*sequences)), pl.Series(_ORDER[1], np.minimum(*sequences))]
        places = [own[name] for name in _PLACES if name in own.columns]
        values = [*self._values(LEFT, left), *self._values(RIGHT, right)]
        passed = [left[name] for name in _passed_on(left)]
        pairs = pl.DataFrame([self._keys(own), *stamps, *order, *places, *values, *passed])
        return self._with_right_traces(pairs, right)

    def _with_right_traces(self, results: pl.DataFrame, right: pl.DataFrame) -> pl.DataFrame:
        """Add the traces of the results' right rows, whose headers are not stored."""
        if (causes := self._context.clock.causes) is None:
            return results
        return causes.attach_partners(self._context.plan.step, results, self._row_ids(right[SEQUENCE]))

    def _row_ids(self, sequences: Iterable[int]) -> Iterable[tuple[int, int]]:
        return ((self._partition_of(sequence), sequence & SEQUENCE_MASK) for sequence in sequences)

    def _partition_of(self, sequence: int) -> int:
        return self._states[sequence >> SEQUENCE_BITS].partition

    def _alone(self, side: int, rows: pl.DataFrame) -> pl.DataFrame:
        """Build the results for rows without a partner, with nulls for the other side."""
        other = self._node.sides[1 - side]
        nulls = {_VALUES[1 - side]: pl.Binary()}
        if (fields := self._fields[1 - side]) is not None:
            nulls = {other.prefix + name: DTYPES[other.value.schema[name]] for name in fields if self._has_pairs}
        order = [rows[SEQUENCE].alias(name) for name in _ORDER]
        padding = [pl.Series(name, dtype=dtype).clear(rows.height) for name, dtype in nulls.items()]
        passed = [rows[name] for name in _passed_on(rows)] if side == LEFT else []
        results = pl.DataFrame([self._keys(rows), rows[TIME], *order, *self._values(side, rows), *padding, *passed])
        return results if side == LEFT else self._with_right_traces(results, rows)

    def _keys(self, rows: pl.DataFrame) -> pl.Series:
        """Return the join key of each row as its record key."""
        keys = rows[GROUP_KEY] if GROUP_KEY in rows.columns else integer_keys(rows[CODE])
        return keys.alias(KEY)

    def _values(self, side: int, rows: pl.DataFrame) -> list[pl.Series]:
        """Return the value columns of one side's rows, under the names that they have in a result."""
        if (fields := self._fields[side]) is None:
            return [rows[VALUE].alias(_VALUES[side])]
        return [rows[name].alias(self._node.sides[side].prefix + name) for name in fields]

    def _queue_results(self) -> None:
        """Move the new results to the output queue. Retractions go first, as they refer to earlier commits."""
        retraction = pl.lit(int(ChangeKind.RETRACT), pl.Int8).alias(CHANGE)
        retracted = [rows.with_columns(retraction) for rows in self._retracted]
        frames = [_in_arrival_order(concat_rows(results)) for results in (retracted, self._results) if results]
        self._retracted = []
        self._results = []
        if not frames:
            return
        frame = concat_rows([frame for frame, _ in frames])
        if not self._keeps_stream_time:
            frame = frame.hstack([frame[TIME].alias(STREAM_TIME)])
        positions = np.concatenate([positions for _, positions in frames]) if len(self._states) > 1 else 0
        for position, _, rows in InputRows(LEFT, frame, positions, 0).ranges() if frame.height else ():
            for start in range(0, len(rows.times), _QUEUED_ROWS):
                piece = rows.after(start)
                self._states[position].output.append_range(piece.head(min(len(piece.times), _QUEUED_ROWS)))

    def _emit(self, most: int) -> int:
        """Emit up to `most` queued results, and return their number."""
        queues = {state.partition: state.output for state in self._states if state.output}
        if not (peeked := peek_queues(((at, queue, len(queue)) for at, queue in queues.items()), most)):
            return 0
        for partition, start, stop in peeked[1]:
            queues[partition].consume(stop - start)
        frame = with_tasks(*peeked)
        if None in self._fields:
            self._emit_values(frame)
        else:
            self._context.emit(frame)
        return frame.height

    def _emit_values(self, frame: pl.DataFrame) -> None:
        """Decode and combine the left and right value of each result, and emit the combined values.

        A pair that cannot be combined is reported as a failure.
        """
        values = []
        failed = []
        sides = [optional_values(self._context, side, frame[_VALUES[side]]) for side in _SIDES]
        for at, pair in enumerate(zip(*sides, strict=True)):
            try:
                values.append(self._node.combine(*pair))
            except TypeError as error:  # Both sides have a field with the same name, but different values.
                row = reported_row(frame, at)
                self._context.fail(LEFT, {**row, VALUE: row[_VALUES[LEFT]]}, error)
                failed.append(at)
        if failed:
            frame = frame.filter(~np.isin(np.arange(frame.height), failed))
        self._context.emit(drop_columns(frame, *_VALUES), values)

    def _output_time(self, time: int) -> int:
        """Return a lower bound for the stream time of all later results, given that the input has reached `time`."""
        if time == UNKNOWN or self._keeps_stream_time or self._bound.grace_ms == FOREVER:
            return time
        first = self._bound.first_open(time)
        stamping = [side for side in _SIDES if self._is_outer(side) or side == self._node.time_side]
        return min([first, *(int(self._bound.earliest(1 - side, first)) for side in stamping)])

    def _holds_results(self, state: JoinPartition, closing: int) -> bool:
        """Return whether a stored row may still produce a result with its own, older timestamp.

        In that case later steps must wait for this join, even if it is idle.
        """
        side = self._node.time_side if self._has_pairs else LEFT
        if side is None or self._bound.grace_ms == FOREVER:
            return False
        return any(self._bound.closing(side, chunk.last_time) >= closing for chunk in state.rows[side].chunks.values())

    def _is_awaited(self, side: int) -> bool:
        """Return whether rows of `side` must be kept until the other side's rows stop waiting for a match.

        An outer join needs this, because it searches for matches once more before it emits a row as unmatched.
        """
        return self._is_outer(1 - side) and not self._node.is_eager

    def _is_outer(self, side: int) -> bool:
        return self._node.sides[side].is_outer

    def _typed_fields(self) -> Iterator[dict[str, str] | None]:
        """Yield the type of each stored field for each side, or None if the side stores whole values."""
        for side, fields in zip(self._node.sides, self._fields, strict=True):
            yield None if fields is None else {name: side.value.schema[name].value for name in fields}


def _in_arrival_order(results: pl.DataFrame) -> tuple[pl.DataFrame, Numbers]:
    """Sort results by their partition and by the arrival of their rows. Also return the position of each partition."""
    later, earlier = (results[name].to_numpy() for name in _ORDER)
    order = sort_order(later, earlier)
    return take_rows(drop_columns(results, *_ORDER), order), later[order] >> SEQUENCE_BITS


def _passed_on(frame: pl.DataFrame) -> list[str]:
    """Return the metadata columns that the join only passes through, such as the headers."""
    return [name for name in internal_columns(frame) if name not in _OWN]


def without_matches(rows: pl.DataFrame, matches: tuple[Numbers, pl.DataFrame] | None) -> pl.DataFrame:
    if matches is None:
        return rows
    is_kept = np.ones(rows.height, np.bool_)
    is_kept[matches[0]] = False
    return rows.filter(is_kept)
