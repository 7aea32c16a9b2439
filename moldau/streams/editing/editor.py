"""Prepares the start of an edited program: rebuilds state, stores the manifest and logs the changes.

The *manifest* is the stored description of the program. It has a *fingerprint*, a hash of the code, for each stateful
step. State from an earlier release may have no fingerprints. Such state is assumed to match the program, and the
fingerprints are added at the next start. If that start uses `--rebuild`, all state is rebuilt.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping
from contextlib import ExitStack

from msgspec.structs import replace

from moldau.serialization.changes.snapshot_command import snapshot_command
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.time_rules import WINDOW_KEYS
from moldau.streams.dsl.topology import ANY_TOPIC
from moldau.streams.dsl.window_keys import window_outputs
from moldau.streams.editing.decision import Decision, OnEdit, kept_losses
from moldau.streams.editing.differences import DOWNGRADED, EDITED_STREAM, RECREATED, Comparison
from moldau.streams.editing.errors import KEEP_STATE, REBUILD, HistoryMissing, ProgramIsRunning, with_commands
from moldau.streams.editing.field_edits import UNRECORDED_COLUMNS
from moldau.streams.editing.fingerprints import ProgramFingerprints, program_manifest
from moldau.streams.editing.held_output import check_held_output
from moldau.streams.editing.manifest import Manifest, StoredStage
from moldau.streams.editing.program_graph import ProgramGraph
from moldau.streams.editing.replay import ReplayResources
from moldau.streams.editing.severity import MIXED, Severity
from moldau.streams.editing.storage import ProgramStorage
from moldau.streams.errors import TaskFailed

logger = logging.getLogger("moldau.streams.progress")


class ProgramEditor:
    """Brings a program's stored state in line with its code, before the program starts.

    Create the editor before any of the program's functions run, because they may change values that the fingerprints
    include. `commands` replaces the placeholder commands in warnings; see `with_commands`.
    """

    def __init__(self, plan: ExecutionPlan, commands: Mapping[str, str] | None = None) -> None:
        self._commands = commands or {}
        self.graph = ProgramGraph(plan)
        self._prints = ProgramFingerprints(self.graph)
        self.manifest = program_manifest(self.graph, self._prints)
        # The stored state of these stages had no fingerprints, so it is only assumed to match the program.
        self._assumed: set[str] = set()

    def compare(self, storage: ProgramStorage) -> Comparison:
        """Compare the program with its stored state.

        Update the plan so that renamed steps keep their old topics, and SQL tables keep their way of rounding.
        """
        comparison = Comparison(self._prints, storage)
        self.graph = comparison.graph
        self.manifest = comparison.current
        self.graph.plan.rounding.rejects_by_default = comparison.stored.rejects_rounding
        return comparison

    def prepare(self, storage: ProgramStorage, mode: OnEdit, resources: ReplayResources) -> Manifest:
        """Prepare a start: run any rebuild, create the topics, and store and return the manifest.

        Raise StateMismatch if the state does not fit the program, and TaskFailed if a record fails in the rebuild.
        """
        first = self.compare(storage)
        keeps = mode is OnEdit.KEEP_STATE
        self._assumed |= {name for name, stage in first.stored.stages.items() if not stage.shape}
        for topic in first.interrupted_streams:
            logger.warning("output %r: %s. To get all rows, write to a new topic and rebuild", topic, DOWNGRADED)
        decision = Decision(first, storage, mode, resources)
        check_held_output(first, storage, decision.rebuild.scope if decision.rebuild else None)
        self._log_decision(first, decision, storage, mode)
        comparison = self._rebuild(decision, storage, mode, resources)
        with ExitStack() as stack:
            if comparison.excludes_old_version:
                stack.enter_context(storage.exclusive(lambda: self.compare(storage).excludes_old_version, "the edit"))
                # Decide again, because the old version may have left records in a step that this one lacks.
                decision = Decision(self.compare(storage), storage, mode if keeps else OnEdit.STOP, resources)
                comparison = decision.comparison
            elif comparison.changed_topics - comparison.stored.topics and storage.is_running():
                logger.warning(
                    "this version adds a step while the old one runs. If you stop it before the old one, records in "
                    "that step are lost. With moldau.await.old.version=true, it waits for the old version instead"
                )
            manifest = comparison.accepted(self.graph.stages, self.graph.sinks) if keeps else comparison.accepted()
            needs_manifest = comparison.saved is not None or self.graph.stages or self.graph.plan.created_outputs
            if (needs_manifest or comparison.is_torn) and manifest != comparison.saved:
                # Create the topics first, because every step in a stored manifest must have its topics.
                storage.replace_topics(())
                storage.save(manifest)
                _log_changes(comparison, keeps=keeps)
        self.graph.plan.use_layouts(manifest.layouts)
        self.graph.plan.output_epochs = manifest.output_epochs
        self.graph.plan.renumberings = manifest.renumberings
        _log_removals(first)
        self._warn_of_outputs(first, comparison, storage, keeps=keeps)
        self._warn_of_unrecorded_columns(comparison, keeps=keeps)
        if moved := comparison.moved_inputs:
            logger.warning(
                "the offsets of %s were set by hand. If they were moved back, the state counts records twice: repair "
                "it with --rebuild-all",
                ", ".join(moved),
            )
        return manifest

    def _log_decision(self, first: Comparison, decision: Decision, storage: ProgramStorage, mode: OnEdit) -> None:
        """Log what follows for the state that is kept, before any rebuild runs."""
        keeps = mode is OnEdit.KEEP_STATE
        if keeps and first.has_lost_offsets():
            _warn_of_repartitioned_records(self.graph.plan, storage)
        if mode is OnEdit.REBUILD and not first.at_least(Severity.UNKNOWN):
            logger.info("no step needs a rebuild")
        if keeps and decision.rebuild is not None and (losses := kept_losses(first)):
            logger.warning("because of --keep-state, %s", losses)
        kept = first.graph.stages.keys() - (decision.rebuild.scope.replaced if decision.rebuild else ())
        for step in filter(first.has_outdated_calls, kept):
            logger.warning("step %r: any records that wait in it were produced by the old code", step.label)

    def _warn_of_outputs(self, first: Comparison, last: Comparison, storage: ProgramStorage, *, keeps: bool) -> None:
        """Warn about outputs that may have old rows, or lack rows.

        `first` is the comparison from before any rebuild, and `last` is the one after it.
        """
        if first.saved is None and not first.progress:
            _warn_of_earlier_rows(self.graph, storage)
        for topic in first.edited_streams:
            logger.warning("output %r: %s", topic, EDITED_STREAM)
        for topic in () if keeps else last.recreated_outputs:
            logger.warning("output %r: %s. --rebuild writes the rows again", topic, RECREATED.reason)
        _warn_of_window_keys(self.graph.plan)
        for topic in self.graph.sinks.keys() - {ANY_TOPIC}:
            if len(self.graph.table_sinks(topic)) > 1:
                logger.warning("several tables write to %s, so one may delete another's row: merge them first", topic)

    def _warn_of_unrecorded_columns(self, comparison: Comparison, *, keeps: bool) -> None:
        """Warn at every start about tables that may hold a wrong NULL, until they are rebuilt or accepted."""
        advice = (
            f"Repair the table and its views with `{REBUILD}`. If its topic no longer has all records, run "
            f"{snapshot_command()}. Then end this warning with `{KEEP_STATE}`"
        )
        if keeps:
            advice = "That is accepted because of --keep-state, and is not reported again"
        for table in comparison.tables_with_unrecorded_columns:
            text = f"step {table.label!r}: {UNRECORDED_COLUMNS.reason}, so views may be wrong. {advice}"
            logger.warning("%s", with_commands(text, self._commands))

    def distrust(self, storage: ProgramStorage, name: str) -> None:
        """Record that the state of step `name` and of later steps does not fit the code, and needs a rebuild.

        State from an earlier Moldau release has no fingerprints (hashes of the code). At startup, such state was
        assumed to fit, and was given the current code's fingerprints. This method removes those fingerprints, so that
        the user can go back to the earlier version of the program.
        """
        manifest = storage.manifest()
        later = self.graph.after(step for step in self.graph.stages if step.label == name)
        if manifest is None or not later:
            return
        for label in manifest.stages.keys() & {step.label for step in later}:
            old = manifest.stages[label]
            manifest.stages[label] = StoredStage(old.topics) if label in self._assumed else replace(old, is_mixed=True)
        for topic in manifest.outputs.keys() & self.graph.sinks.keys():
            if name in self._assumed and later.intersection(self.graph.table_sinks(topic)):
                manifest.outputs[topic] = replace(manifest.outputs[topic], meaning="")
        storage.save(manifest)

    def _rebuild(
        self, decision: Decision, storage: ProgramStorage, mode: OnEdit, resources: ReplayResources
    ) -> Comparison:
        """Run the rebuild in `decision`, if any. Return the final comparison of the program with its stored state."""
        while True:
            if decision.omission:
                logger.warning("%s", decision.omission)
            if decision.rebuild is None:
                return decision.comparison
            try:
                is_complete = decision.rebuild.run(lambda: self.compare(storage), self._prints.output_logic())
            except (HistoryMissing, ProgramIsRunning, TaskFailed) as error:
                decision.rebuild_less(error)
                continue
            comparison = self.compare(storage)
            if is_complete and mode is not OnEdit.KEEP_STATE:
                mode = OnEdit.STOP
            elif mode is OnEdit.REBUILD_ALL and comparison.stored.rebuilds != decision.comparison.stored.rebuilds:
                mode = OnEdit.REBUILD  # another process has already rebuilt everything
            decision = Decision(comparison, storage, mode, resources)


def _log_changes(comparison: Comparison, *, keeps: bool) -> None:
    """Warn about the edits that take effect at this start although the state is not rebuilt."""
    for name, difference in comparison.at_least(Severity.FORWARD).items():
        if difference == UNRECORDED_COLUMNS:  # this has a warning of its own
            continue
        if keeps:
            loss = f", so {difference.loss}" if difference.severity is Severity.MEANING else ""
            logger.warning("%s: %s; it is accepted because of --keep-state%s", name, difference.reason, loss)
        elif difference not in (MIXED, RECREATED):
            logger.warning(
                "%s: %s. The change applies from now on; --rebuild applies it to earlier records, if they still exist",
                name,
                difference.reason,
            )
    for log in sorted(set(comparison.partly_sent).difference(comparison.stored.sent)):
        if (table := comparison.graph.plan.sent[log].path[0]).is_table:
            logger.warning(
                "when an existing row of %r changes, later functions run again on the old row to retract its result. "
                "If any of those functions is not deterministic, start once with --rebuild-all",
                table.label,
            )
    if any(change.severity is Severity.UNKNOWN for change in comparison.stages.values()):
        logger.warning(
            "the stored state has no fingerprints yet, and is assumed to fit this program. If the program was edited "
            "since it last ran, start it once with --rebuild-all"
        )


def _warn_of_repartitioned_records(plan: ExecutionPlan, storage: ProgramStorage) -> None:
    """Warn that the repartition topics will be read again, because the offsets are lost.

    Without offsets, records that were consumed but not yet purged look the same as unread records.
    """
    topics = {stage.repartition for plans in (plan.tables, plan.joins, plan.operators) for stage in plans.values()}
    if unpurged := sorted(filter(storage.has_records, storage.existing(topics - {""}))):
        logger.warning(
            "the offsets are lost, so %s will be read again. If the program did not stop cleanly, the state counts "
            "its last records twice: repair it with --rebuild-all",
            ", ".join(unpurged),
        )


def _warn_of_earlier_rows(graph: ProgramGraph, storage: ProgramStorage) -> None:
    """Warn about outputs that already have records when the program starts for the first time."""
    for topic in graph.plan.created_outputs:
        if any(storage.extent(topic).partitions):
            advice = "start again with --rebuild-all" if graph.table_sinks(topic) else "delete the topic, and rebuild"
            logger.warning(
                "output %r has rows from before this program's first start. To remove them, %s", topic, advice
            )


def _warn_of_window_keys(plan: ExecutionPlan) -> None:
    """Warn about the outputs whose keys differ from what the setting asks for, or do not tell their windows apart."""
    wanted = plan.time_rules.has_window_keys
    outputs = Counter(output.topic for output in window_outputs(plan.steps))
    for topic, count in sorted(outputs.items()):
        if plan.has_window_keys(topic) != wanted:
            logger.warning(
                "output %r keeps its keys %s the window, because it has such records. For other keys, write to a new "
                "topic with create=True, and rebuild. To end this warning, set %s=%s, or call with_key()",
                topic,
                "without" if wanted else "with",
                WINDOW_KEYS,
                "false" if wanted else "true",
            )
        elif wanted and count > 1 and topic != ANY_TOPIC:
            logger.warning(
                "several steps write windows to %s, so results with the same group and start replace each other in a "
                "table: give each step its own topic, or choose the keys with with_key()",
                topic,
            )


def _log_removals(comparison: Comparison) -> None:
    """Log the steps that were renamed or removed, and the outputs that are no longer written."""
    for name, old_name in comparison.renamed.items():
        logger.info("step %r is now named %r, and keeps its state", old_name, name)
    for name in sorted(comparison.stored.stages.keys() - comparison.current.stages.keys()):
        topics = ", ".join(sorted(set(comparison.stored.stages[name].topics) - comparison.current.topics))
        logger.warning("step %r was removed, with any records that waited in it; topics unused now: %s", name, topics)
    for topic in comparison.removed_outputs:
        logger.warning("the program no longer writes to %s; the old rows stay in that topic", topic)
