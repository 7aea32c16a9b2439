"""Recomputes the state of the steps that were edited in a stream program. The old version may keep running meanwhile.

    replay up to the committed offsets -> wait until the old version has stopped -> replay the rest -> `Switch`

Until the final `Switch`, a rebuild writes only checkpoints, and leaves the program's state and outputs unchanged.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from hashlib import sha256

import msgspec

from moldau import __version__
from moldau.serialization.changes.snapshot_command import snapshot_command
from moldau.streams.dsl.operator_traits import Lookup
from moldau.streams.dsl.time_rules import REBUILD_WINDOWS
from moldau.streams.dsl.topology import ANY_TOPIC, JoinNode, Step, lookup_of
from moldau.streams.editing.checkpoints import CheckpointEnd, Checkpoints
from moldau.streams.editing.differences import Comparison
from moldau.streams.editing.due_results import due_since, inexact_results, is_settled, written_times
from moldau.streams.editing.errors import HistoryMissing
from moldau.streams.editing.expired_windows import incomplete_until, reached_time
from moldau.streams.editing.program_graph import topic_read_by
from moldau.streams.editing.rebuild_inputs import History, find_history, reads_table
from moldau.streams.editing.replay import Replay, ReplayResources, first_time
from moldau.streams.editing.replay_store import ReplayPosition, ReplayStore
from moldau.streams.editing.scope import RebuildScope
from moldau.streams.editing.severity import Severity
from moldau.streams.editing.storage import ProgramStorage, compaction_hint
from moldau.streams.editing.switch import Switch, filled_outputs
from moldau.streams.engine.frontiers import grouping_of
from moldau.streams.engine.missing_fields import MissingFields
from moldau.streams.errors import TaskFailed, Unwritable
from moldau.streams.execution.error_handling import BROKEN
from moldau.streams.execution.recent_drops import RecentDrops, describe_drops
from moldau.streams.state.time_progress import FUTURE, UNKNOWN

logger = logging.getLogger("moldau.streams.progress")

_CHECKPOINT_SHARE = 0.1  # the largest fraction of time to spend on checkpoints, which copy the whole state


class Rebuild:
    """Plans and runs the rebuild of an edited program's state. Edits less severe than `severity` are ignored.

    The constructor raises HistoryMissing if the rebuild is not possible.
    """

    def __init__(
        self, comparison: Comparison, storage: ProgramStorage, severity: Severity, resources: ReplayResources
    ) -> None:
        """Plan the rebuild of an edited program's state. Raise HistoryMissing if it cannot be rebuilt."""
        self._comparison = comparison
        self._storage = storage
        self._severity = severity
        self._resources = resources
        self._checkpoints = Checkpoints(comparison.graph.plan.app, storage)
        self._is_beside = storage.is_running()
        self._is_settled = not self._is_beside and is_settled(comparison)
        self._missing_fields = MissingFields()
        self._drops = RecentDrops()
        self._incomplete: dict[Step, int] = {}  # each step's results are incomplete up to this time
        self._kept_windows = ""  # a warning that names the outdated windows that cannot be revised
        outdated = comparison.outdated_windows.intersection(comparison.changed(severity)[1])
        try:
            self._choose_scope(outdated)
        except HistoryMissing as error:
            if not outdated:
                raise
            self._revise_fewer(outdated, error)

    def _revise_fewer(self, outdated: set[str], error: HistoryMissing) -> None:
        """Plan to revise only the windows whose edits stop the program. Raise HistoryMissing if that fails too."""
        required = outdated.intersection(self._comparison.changed(Severity.MEANING)[1])
        self._kept_windows = f"the written windows in {', '.join(sorted(outdated - required))} stay, as {error.reason}"
        self._choose_scope(set())  # If this fails, the advice below would not help.
        try:
            if required:
                self._choose_scope(required)
        except HistoryMissing as obstacle:
            raise HistoryMissing(
                f"{obstacle.reason}, so the windows in {', '.join(sorted(required))} cannot be revised. Write to a "
                f"new topic, or set {REBUILD_WINDOWS}=keep to leave the old windows beside the new ones"
            ) from None

    def _choose_scope(self, revised: set[str]) -> None:
        """Plan a rebuild that revises the windows in these topics. Raise HistoryMissing if needed records are gone."""
        saved = self._checkpoints.latest
        changed = self._comparison.changed(self._severity)
        settled = self._is_settled and (saved is None or saved.is_settled)
        scope = partial(RebuildScope, self._comparison.graph, *changed, is_settled=settled, revised=revised)
        try:
            self._plan(scope())
        except HistoryMissing:
            # The earlier versions of a table's rows may be gone, so try again with only its current rows. This gives
            # the same state, provided that the state does not depend on a table lookup.
            current = scope(has_versions=False)
            is_exact = not any(map(lookup_of, current.needing_history()))
            if not is_exact or current.seeds == self.scope.seeds:
                raise
            self._plan(current)

    def losses(self) -> Iterator[str]:
        """Yield warnings about how the results will differ from a run that always had the new code."""
        if self.history.expired and any(map(grouping_of, self._incomplete)):
            yield "closed windows whose records have expired stay in old outputs, but queries and new outputs lack them"
        if self._kept_windows:
            yield self._kept_windows
        yield from (f"{output}: {text}" for output, text in self._comparison.rekeyed_views.items())
        for topic in sorted(self.history.from_snapshot):
            yield f"{topic} has lost records from before its latest snapshot, so earlier versions of rows are missing"
        if not self.scope.has_versions:
            yield "a table's topic has lost its old row versions, so older records look up the table's current rows"
        elif names := sorted(step.label for step in self.scope.needing_history() if _finds_later_rows(step)):
            yield (
                f"the lookups of {', '.join(names)} are repeated, and can find rows that were written after their "
                "records, so earlier results can change"
            )
        if lookups := [step for step in self.scope.needing_history() if lookup_of(step) is Lookup.CURRENT]:
            graph = self.scope.graph
            later = graph.after(lookups)
            corrected = self.scope.table_outputs.union(self.scope.revised)
            outputs = sorted(topic for topic in corrected if later.intersection(graph.sinks[topic]))
            yield (
                "FOR SYSTEM_TIME AS OF looks up today's rows for old records too, which can change earlier results in "
                f"{', '.join(outputs) or 'the views that use it'}. To keep those results, pass --keep-state, or put "
                "the edited view into its own file. ASOF JOIN gives repeatable results"
            )
        tables = {topic_read_by(step) for step in self.scope.graph.inputs if reads_table(step)} - {""}
        known = {topic for topic, _ in self._comparison.progress}.union(self._comparison.stored.inputs)
        for topic in filter(self._has_lost_rows, sorted(tables - known)):
            yield (
                f"retention has deleted records of the new table {topic}, so a join drops the results that need those "
                f"rows. Write the rows again. For a captured table, run {snapshot_command(table=topic)}"
            ) + compaction_hint(self._storage, topic)
        routed = self._storage.routed_topics() if ANY_TOPIC in self.scope.table_outputs else set()
        for topic in sorted(self.scope.table_outputs - {ANY_TOPIC} | routed):
            if self._has_lost_rows(topic):
                yield (
                    f"retention has deleted records of {topic}, so the rebuild cannot write tombstones for their "
                    "keys. Outdated rows may stay in a sink, such as a SQL table. To avoid that, write to a new "
                    "topic with cleanup.policy=compact, rebuild, and copy that topic into an empty table"
                ) + compaction_hint(self._storage, topic)
        for topic in sorted(self.scope.stream_outputs) if self._comparison.is_torn else ():
            yield (
                f"the rebuild writes each result that it does not find in {topic}, so consumers may see repeats. "
                "Results that were computed from lost input records stay in that topic"
            )
        for topic in self.scope.outputs_read_again():
            yield (
                f"the program reads its own output {topic}. The steps that read this topic are not rebuilt, and keep "
                "the earlier results. Let those steps read the stream itself instead of the topic"
            )
        for topic in self._continued_streams():
            for problem in inexact_results(topic, self._comparison, self.scope):
                yield f"check the consumers of {topic}: {problem}"

    def run(self, compare: Callable[[], Comparison], logic: str) -> bool:
        """Compute the new state and replace the old state with it.

        Return False if the plan is out of date, for example because another process has rebuilt first. `logic` is the
        result of `ProgramFingerprints.output_logic`.

        If this raises HistoryMissing, ProgramIsRunning or TaskFailed, the old state is unchanged.
        """
        storage = self._storage
        scope = self.scope
        manifest = self._comparison.saved
        routed = storage.existing(storage.routed_topics()) if ANY_TOPIC in scope.table_outputs else set()
        storage.require_rights(scope.outputs | routed, scope.topics)
        names = [step.label for step in scope.graph.stages if step in scope.replaced]
        names += [f"output {topic}" for topic in sorted(filled_outputs(self._comparison, scope))]
        logger.info("rebuilding %s", ", ".join(names))
        for loss in self.losses():
            logger.warning("%s", loss)
        self._identity = self._digest(logic)
        with self._opened_store():
            if self._is_beside:
                with self._replayed(self._since()):
                    self._save()
            with storage.exclusive(lambda: storage.manifest() == manifest, "the rebuild"):
                if not self._follow(compare()) or self._identity != self._digest(logic):
                    return False
                storage.open_writer([*scope.outputs, *scope.topics])
                self._switch()
        logger.info("the rebuild is complete")
        return True

    def _has_lost_rows(self, topic: str) -> bool:
        """Return whether retention may have deleted current rows from a topic that holds a table."""
        is_trimmed = any(offsets.start for offsets in self._storage.extent(topic).partitions)
        return is_trimmed and not self._storage.is_only_compacted(topic)

    def _continued_streams(self) -> list[str]:
        """Return the stream outputs that the rebuild continues. They already have results from the old program."""
        filled = self._comparison.stored.outputs.keys() - self._comparison.unfilled_streams
        return sorted(self.scope.stream_outputs & filled)

    def _plan(self, scope: RebuildScope) -> None:
        """Adopt `scope` and find the offsets to replay. Raise HistoryMissing if needed records are gone."""
        self.scope = scope
        self._incomplete.clear()
        scope.compares_values = self._comparison.is_torn
        history = self.history = self._history(ReplayPosition())
        compacted = set(filter(self._storage.is_only_compacted, history.gapless))
        ranges = history.global_tables | history.tables | history.streams
        for chunk in self._storage.read({place: ranges[place] for place in ranges if place[0] in compacted}):
            history.check_gaps(chunk)

    def _history(self, position: ReplayPosition) -> History:
        """Return the offsets that remain to be replayed after `position`.

        Raise HistoryMissing if the state or an unwritten result depends on expired records.
        """
        comparison = self._comparison
        storage = self._storage
        scope = self.scope
        graph = self.scope.graph
        history = find_history(comparison, scope, storage, position)
        since = self._since() if history.expired else {}
        due = {sink: since.get(topic) for topic in self._continued_streams() for sink in graph.stream_sinks(topic)}
        for (source, place), reason in history.expired.items():
            ranges = {place: history.streams[place]}
            times = comparison.progress[place].times
            start = max(0, first_time(source, ranges, times, scope, storage, self._resources))
            merged = graph.before(graph.after([source]) & scope.running)
            streams = {topic_read_by(step) for step in merged if not (graph.inputs[step] or step.is_table)}
            closed = reached_time(comparison, streams)
            now_ms = self._resources.clock().now_ms
            for step, until in incomplete_until(source, start, closed, now_ms, scope):
                if until >= (FUTURE if (first_due := due.get(step)) is None else first_due):
                    raise HistoryMissing(reason)
                self._incomplete[step] = max(until, self._incomplete.get(step, UNKNOWN))
        return history

    def _since(self, *, with_waiting: bool = False) -> dict[str, int | None]:
        """Return, for each stream output, the stream time from which the rebuild must write results.

        The time is None if the output lacks no result.

        For a new output, the time is late enough to exclude the results that depend on expired records.

        A step may have processed all its input, and still hold back some results. With `with_waiting`, the time is
        early enough to include these results.
        """
        comparison = self._comparison
        topics = self.scope.stream_outputs
        settled = self._is_settled and not with_waiting
        since = {topic: due_since(topic, comparison, self._storage, settled=settled) for topic in topics}
        since |= dict.fromkeys(self.scope.revised, UNKNOWN)
        for topic in topics.difference(self._continued_streams()):
            for sink in self._incomplete.keys() & self.scope.graph.sinks[topic]:
                since[topic] = max(since[topic] or 0, self._incomplete[sink] + 1)
        return since

    def _digest(self, logic: str) -> str:
        """Return a hash that identifies this rebuild. A replay can resume only if the hash is unchanged."""
        storage = self._storage
        scope = self.scope
        current = self._comparison.current
        steps = [(step in scope.running, step in scope.replaced) for step in scope.graph.inputs]
        topics = list(map(storage.topic_id, scope.graph.input_topics)), storage.partition_counts(scope.topics)
        filled = sorted(filled_outputs(self._comparison, scope))
        # Include the number of rebuilds and the epoch of the last forced failover. A mirrored cluster may still have
        # the checkpoint of a finished rebuild, and a later rebuild must not resume from it.
        stored = self._comparison.stored
        occasion = stored.rebuilds - (stored.unfinished is not None), self._comparison.forced_epoch
        parts = [__version__, logic, current.stages, current.outputs, steps, topics, filled, scope.revised, occasion]
        return sha256(msgspec.json.encode(parts, order="deterministic")).hexdigest()

    def _follow(self, comparison: Comparison) -> bool:
        """Switch to a fresh comparison of the old and new program, and return whether the rebuild plan is still valid.

        The comparison is made after the old program has stopped.
        """
        if comparison.saved != self._comparison.saved or (self._comparison.progress and not comparison.progress):
            return False
        self._comparison, self._is_settled, scope = comparison, is_settled(comparison), self.scope
        stages, outputs = comparison.changed(self._severity)
        corrected = scope.table_outputs | scope.stream_outputs
        is_covered = scope.replaced.issuperset(stages) and corrected.issuperset(outputs)
        return is_covered and (self._is_settled or not scope.is_settled)

    @contextmanager
    def _opened_store(self) -> Iterator[None]:
        """Open the replay's store, and load the latest checkpoint if it belongs to this rebuild."""
        checkpoints = self._checkpoints
        with closing(ReplayStore(self._resources.memory(self.scope))) as self._store:
            if checkpoints.latest is not None and checkpoints.latest.identity == self._identity:
                with suppress(HistoryMissing):  # start over if the input topics no longer hold the saved offsets
                    self._store.load(checkpoints.pages(), check=self._history)
                    logger.info("rebuild: continuing from its checkpoint; to start over, delete %s", checkpoints.topic)
            try:
                yield
            except HistoryMissing, TaskFailed, Unwritable:
                # Discard the checkpoint. The user may fix the error in a way that is not detected as an edit, and the
                # next rebuild would then resume from outdated state.
                self._storage.delete_topic(checkpoints.topic)
                raise

    @contextmanager
    def _replayed(self, since: dict[str, int | None]) -> Iterator[Replay]:
        """Replay the inputs up to the committed offsets, and yield the open `Replay`."""
        history = self._history(self._store.position)
        self.scope.graph.plan.use_layouts(self._comparison.accepted(self.scope.replaced, replayed={}).layouts)
        self._save_due_s = time.monotonic() + self._resources.checkpoint_s
        replay = Replay(self.scope, self._storage, self._resources, since, self._store, self._save_if_due)
        with closing(replay):
            replay.engine.missing_fields = self._missing_fields
            replay.engine.recent_drops = self._drops
            replay.run(history, self._comparison.progress)
            yield replay

    def _save_if_due(self) -> None:
        if time.monotonic() >= self._save_due_s:
            self._save()

    def _save(self) -> None:
        """Save a checkpoint and schedule the next one."""
        began_s = time.monotonic()
        self._checkpoints.save(self._store.dump(), CheckpointEnd(self._identity, self.scope.is_settled))
        self._save_due_s = began_s + max(self._resources.checkpoint_s, (time.monotonic() - began_s) / _CHECKPOINT_SHARE)

    def _switch(self) -> None:
        """Replay the remaining records, then store the new state and correct the outputs."""
        comparison = self._comparison
        storage = self._storage
        since = self._since()
        with self._replayed(since) as replay:
            written = written_times(self._continued_streams(), comparison, storage)
            progress = replay.finish(comparison.progress, written, self._since(with_waiting=True))
        self._missing_fields.report(has_seen_all=True)
        Switch(comparison, storage, self.scope).run(replay.results, progress, since)
        if drops := describe_drops(+replay.engine.dropped):
            logger.warning("the rebuild dropped records, and wrote no dead letters for them: %s", drops)
            for text in {error.message for error in self._drops.errors() if error.reason == BROKEN}:
                logger.warning("%s", text)


def _finds_later_rows(step: Step) -> bool:
    """Return whether a step is a lookup in which a replayed record can find a row that did not exist at its time."""
    return isinstance(step.what, JoinNode) or lookup_of(step) is Lookup.VERSIONS
