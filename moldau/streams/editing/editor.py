"""State without fingerprints gets them at its first start, so run the unchanged program once before you edit it.

With `--rebuild`, that first start rebuilds everything.

Implementation:

Decides at each start whether a program may run on its stored state, and rebuilds that if it is asked to.
"""

from __future__ import annotations

import logging
from enum import Enum

from msgspec.structs import replace

from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.editing.differences import DOWNGRADED, EDITED_STREAM, MIXED, RECREATED, Comparison, Severity
from moldau.streams.editing.errors import HistoryMissing, OffsetsLost, ProgramChanged
from moldau.streams.editing.fingerprints import program_manifest
from moldau.streams.editing.manifest import Manifest, StoredStage
from moldau.streams.editing.program_graph import ANY_TOPIC, ProgramGraph
from moldau.streams.editing.rebuild import Rebuild
from moldau.streams.editing.replay import ReplayResources
from moldau.streams.editing.storage import ProgramStorage

logger = logging.getLogger("moldau.streams.progress")


class OnEdit(Enum):
    """What happens to state that an edit has affected."""

    STOP = "stop"
    KEEP_STATE = "keep-state"
    REBUILD = "rebuild"
    REBUILD_ALL = "rebuild-all"
    WATCH = "watch"  # rebuild, but go on without that if the edit allows it and the history is gone

    @classmethod
    def of(cls, *, rebuild: bool, keep_state: bool) -> OnEdit:
        """Raises ValueError for both."""
        if rebuild and keep_state:
            raise ValueError("rebuild and keep_state exclude each other")
        return cls.REBUILD if rebuild else cls.KEEP_STATE if keep_state else cls.STOP


class ProgramEditor:
    """Create it before the program's functions run: they may change the values that fingerprints include."""

    def __init__(self, plan: ExecutionPlan) -> None:
        self.graph = ProgramGraph(plan)
        self.manifest = program_manifest(self.graph)

    def compare(self, storage: ProgramStorage) -> Comparison:
        return Comparison(self.graph, self.manifest, storage)

    def prepare(self, storage: ProgramStorage, mode: OnEdit, resources: ReplayResources) -> Manifest:
        """Create the program's topics, and store and return its manifest. Raises StateMismatch and TaskFailed."""
        comparison = first = self.compare(storage)
        comparison.check_recreated_inputs()
        if comparison.has_lost_offsets():
            if mode is not OnEdit.KEEP_STATE:
                raise OffsetsLost(self.graph.plan.app)
            _warn_of_repartitioned_records(self.graph.plan, storage)
        if mode is not OnEdit.KEEP_STATE:
            comparison.check_output_kinds()
        for topic in comparison.interrupted_streams:
            logger.warning("output %r: %s. For all rows, delete the topic and rebuild", topic, DOWNGRADED)
        if (severity := _rebuilt_severity(comparison, mode)) is not None:
            with storage.exclusive(lambda: _rebuilt_severity(self.compare(storage), mode) is not None):
                self._rebuild(storage, mode, severity, resources)
            comparison = self.compare(storage)
        elif mode is OnEdit.REBUILD:
            logger.info("no step needs a rebuild")
        keeps = mode is OnEdit.KEEP_STATE
        if stopping := comparison.at_least(Severity.UNUSABLE if keeps else Severity.MEANING):
            reasons = {name: each.reason for name, each in stopping.items()}
            raise ProgramChanged(self.graph.plan.app, reasons, may_keep=not comparison.at_least(Severity.UNUSABLE))
        manifest = comparison.accepted(self.graph.stages, self.graph.sinks) if keeps else comparison.accepted()
        needs_manifest = comparison.found is not None or self.graph.stages or self.graph.plan.created_outputs
        if needs_manifest and manifest != comparison.found:
            storage.replace_topics(())  # first, because a step of the manifest must have its topics
            storage.save(manifest)
            _log_changes(comparison, keeps=keeps)
        _log_removals(first)
        if first.found is None and not first.progress:
            _warn_of_earlier_rows(self.graph, storage)
        for topic in first.edited_streams:
            logger.warning("output %r: %s", topic, EDITED_STREAM)
        for topic in () if keeps else comparison.recreated_outputs:
            logger.warning("output %r: %s. --rebuild writes them again", topic, RECREATED.reason)
        for topic in self.graph.sinks.keys() - {ANY_TOPIC}:
            if len(self.graph.table_sinks(topic)) > 1:
                logger.warning("several tables write to %s, so one may delete another's row: merge them first", topic)
        if moved := comparison.moved_inputs:
            logger.warning(
                "the offsets of %s were set by hand. If they went back, the state counts records twice: repair it with "
                "--rebuild-all",
                ", ".join(moved),
            )
        return manifest

    def distrust(self, storage: ProgramStorage, name: str) -> None:
        """A step has rejected its state, so this program has not computed it. Its earlier version may start again."""
        manifest = storage.manifest()
        later = self.graph.after(step for step in self.graph.stages if step.label == name)
        if manifest is None or not later:
            return
        for label in manifest.stages.keys() & {step.label for step in later}:
            manifest.stages[label] = StoredStage(manifest.stages[label].topics)
        for topic in manifest.outputs.keys() & self.graph.sinks.keys():
            if later.intersection(self.graph.table_sinks(topic)):
                manifest.outputs[topic] = replace(manifest.outputs[topic], meaning="")
        storage.save(manifest)

    def _rebuild(self, storage: ProgramStorage, mode: OnEdit, severity: Severity, resources: ReplayResources) -> None:
        comparison = self.compare(storage)  # again, now that no process commits
        if mode is OnEdit.REBUILD_ALL:
            comparison.include_all()
        wanted, required = comparison.at_least(severity), comparison.at_least(Severity.MEANING)
        try:
            if wanted:
                Rebuild(comparison, storage, severity).run(resources)
        except HistoryMissing as error:
            if required == wanted or not (required or mode is OnEdit.WATCH):
                raise
            # Otherwise one old edit would block every later rebuild.
            if required:
                Rebuild(comparison, storage, Severity.MEANING).run(resources)
            logger.warning("not rebuilt, because %s: %s", error.reason, ", ".join(sorted(wanted.keys() - required)))


def _rebuilt_severity(comparison: Comparison, mode: OnEdit) -> Severity | None:
    """From which severity on differences are rebuilt; None if nothing is."""
    if mode is OnEdit.REBUILD_ALL or (mode is OnEdit.REBUILD and comparison.at_least(Severity.UNKNOWN)):
        return Severity.UNKNOWN
    # Only an edit is a reason to rebuild unasked: the state of an earlier release just gets its fingerprints.
    if mode is OnEdit.WATCH and comparison.at_least(Severity.UNKNOWN if comparison.found else Severity.MEANING):
        return Severity.UNKNOWN
    return Severity.MEANING if comparison.needs_upgrade else None


def _log_changes(comparison: Comparison, *, keeps: bool) -> None:
    for name, each in comparison.at_least(Severity.FORWARD).items():
        if keeps:
            logger.warning("%s: %s; it is accepted because of --keep-state", name, each.reason)
        elif each not in (MIXED, RECREATED):
            logger.warning(
                "%s: %s. That applies from now on; --rebuild applies it to earlier records", name, each.reason
            )
    if any(each.severity is Severity.UNKNOWN for each in comparison.stages.values()):
        logger.warning(
            "the stored state has no fingerprints yet, and is taken to be this program's. If the program was edited "
            "since it last ran, start it once with --rebuild-all"
        )


def _warn_of_repartitioned_records(plan: ExecutionPlan, storage: ProgramStorage) -> None:
    """Without offsets, nothing tells the consumed records that were not purged from those that still wait."""
    topics = {each.repartition for plans in (plan.tables, plan.joins, plan.operators) for each in plans.values()}
    if unpurged := sorted(filter(storage.has_records, storage.existing(topics - {""}))):
        logger.warning(
            "the offsets are lost, so %s will be read again. If the program did not stop cleanly, the state counts "
            "its last records twice: repair it with --rebuild-all",
            ", ".join(unpurged),
        )


def _warn_of_earlier_rows(graph: ProgramGraph, storage: ProgramStorage) -> None:
    for topic in graph.plan.created_outputs:
        if any(storage.extent(topic).partitions):
            advice = "start again with --rebuild-all" if graph.table_sinks(topic) else "delete the topic, and rebuild"
            logger.warning(
                "output %r has rows from before this program's first start. To remove them, %s", topic, advice
            )


def _log_removals(comparison: Comparison) -> None:
    for name in sorted(comparison.stored.stages.keys() - comparison.current.stages.keys()):
        topics = ", ".join(sorted(set(comparison.stored.stages[name].topics) - comparison.current.topics))
        logger.warning("step %r was removed, with any records that waited in it; unused now: %s", name, topics)
    for topic in comparison.removed_outputs:
        logger.warning("the program no longer writes to %s, which keeps its rows", topic)
