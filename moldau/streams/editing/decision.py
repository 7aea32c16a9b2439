"""Decides whether a program starts, stops or is rebuilt first. `moldau streams diff` shows the same decision."""

from __future__ import annotations

from enum import Enum

from moldau.core.base.errors import MoldauError
from moldau.streams.dsl.topology import Step
from moldau.streams.editing.differences import Comparison
from moldau.streams.editing.errors import HistoryMissing, OffsetsLost, ProgramChanged, by_text
from moldau.streams.editing.rebuild import Rebuild
from moldau.streams.editing.replay import ReplayResources
from moldau.streams.editing.scope import RebuildScope
from moldau.streams.editing.severity import Severity
from moldau.streams.editing.storage import ProgramStorage


class OnEdit(Enum):
    """What happens to state that an edit has affected."""

    STOP = "stop"
    KEEP_STATE = "keep-state"
    REBUILD = "rebuild"
    REBUILD_ALL = "rebuild-all"
    WATCH = "watch"  # rebuild, but continue without that if the edit allows it and the history is gone

    @classmethod
    def of(cls, *, rebuild: bool, keep_state: bool) -> OnEdit:
        """Return the mode for these options. Raise ValueError if both are set."""
        if rebuild and keep_state:
            raise ValueError("rebuild and keep_state exclude each other")
        return cls.REBUILD if rebuild else cls.KEEP_STATE if keep_state else cls.STOP


class Decision:
    """Says how a program starts in a mode, and changes nothing. Raises StateMismatch or ConfigError if it stops.

    Attributes:
        rebuild: What must run first, if anything.
        omission: Which steps are not rebuilt although the mode asks for that, and why.
    """

    def __init__(
        self, comparison: Comparison, storage: ProgramStorage, mode: OnEdit, resources: ReplayResources
    ) -> None:
        self.comparison = comparison
        self._storage, self._mode, self._resources = storage, mode, resources
        self.rebuild: Rebuild | None = None
        self.omission = ""
        app, keeps = comparison.graph.plan.app, mode is OnEdit.KEEP_STATE
        comparison.check_recreated_inputs()
        if not keeps:
            if comparison.has_lost_offsets():
                raise OffsetsLost(app)
            comparison.check_output_kinds()
        if mode is OnEdit.REBUILD_ALL:
            _include_all(comparison)
        if (severity := _rebuilt_severity(comparison, mode)) is not None:
            self._plan_rebuild(severity)
        elif stopping := comparison.at_least(Severity.UNUSABLE if keeps else Severity.MEANING):
            reasons = {name: difference.reason for name, difference in stopping.items()}
            raise ProgramChanged(app, reasons, kept_losses(comparison), self._obstacle())

    def rebuild_less(self, error: MoldauError) -> None:
        """After a failed rebuild, leave out what the start does not need. Raise `error` if that is nothing."""
        comparison, lacks_history = self.comparison, isinstance(error, HistoryMissing)
        required = comparison.at_least(Severity.MEANING)
        optional = comparison.at_least(self._severity).keys() - required
        # Otherwise one old edit would block every later start that asks for a rebuild.
        has_run = not required and self._mode is not OnEdit.REBUILD_ALL and _has_run(comparison)
        may_omit = has_run or (lacks_history and (required or self._mode is OnEdit.WATCH))
        if not (optional and may_omit):
            raise error
        reason = error.reason if isinstance(error, HistoryMissing) else error
        self.rebuild, self.omission = (
            None,
            f"the state of {', '.join(sorted(optional))} is kept and not rebuilt, because {reason}",
        )
        if required:
            self._plan_rebuild(Severity.MEANING)

    def _obstacle(self) -> HistoryMissing | None:
        """Return why a rebuild could not start the program either, so that the stop does not advise one."""
        try:
            self._plan_rebuild(Severity.MEANING)
        except MoldauError as error:  # the rebuild itself reports other errors
            return error if isinstance(error, HistoryMissing) else None
        return None

    def _plan_rebuild(self, severity: Severity) -> None:
        self._severity = severity
        try:
            self.rebuild = Rebuild(self.comparison, self._storage, severity, self._resources)
        except HistoryMissing as error:
            losses = "" if severity is Severity.UNUSABLE else kept_losses(self.comparison)
            if not self.comparison.at_least(Severity.MEANING):
                losses = "the edit applies from now on, as it does in a start without an option"
            may_keep = bool(losses) or not self.comparison.at_least(Severity.UNUSABLE)
            self.rebuild_less(HistoryMissing(error.reason, losses, may_keep=may_keep))


def kept_losses(comparison: Comparison) -> str:
    """Say what `--keep-state` would lose. Return an empty string if it cannot start the program, or is not needed."""
    scope = after_kept_tables(comparison)
    rebuilt: set[Step | str] = {*scope.replaced, *scope.table_outputs} if scope else set()
    if (comparison.at_least(Severity.UNUSABLE) and not scope) or not comparison.at_least(Severity.MEANING, rebuilt):
        return ""
    kept = comparison.at_least(Severity.FORWARD, rebuilt)
    losses = {name: difference.loss for name, difference in kept.items() if difference.loss}
    for topic in sorted(scope.table_outputs) if scope else ():
        losses[f"output {topic!r}"] = "its rows are replaced by the results of the kept state"
    return by_text(losses)


def after_kept_tables(comparison: Comparison) -> RebuildScope | None:
    """Return the rebuild of the steps whose state cannot be kept, if the kept tables are enough for it."""
    return comparison.from_stored_tables(*comparison.changed(Severity.UNUSABLE))


def _include_all(comparison: Comparison) -> None:
    """Ask for a rebuild of all steps, and require it where stored tables are enough."""
    graph = comparison.graph
    stages = (step for step in graph.stages if not RebuildScope(graph, [step], (), is_settled=False).reads_topics)
    tables = filter(graph.table_sinks, graph.sinks)
    outputs = (topic for topic in tables if not RebuildScope(graph, (), [topic], is_settled=False).reads_topics)
    comparison.include(graph.stages, (), Severity.FORWARD)
    comparison.include(stages, outputs, Severity.UNUSABLE)


def _rebuilt_severity(comparison: Comparison, mode: OnEdit) -> Severity | None:
    """Return the severity from which differences are rebuilt, or None if nothing is."""
    # Only an edit is a reason to rebuild unasked: the state of an earlier release just gets its fingerprints.
    least = Severity.MEANING if mode is OnEdit.WATCH and not comparison.found else Severity.UNKNOWN
    if mode not in (OnEdit.STOP, OnEdit.KEEP_STATE) and comparison.at_least(least):
        return Severity.UNKNOWN
    if mode is OnEdit.KEEP_STATE and after_kept_tables(comparison):
        return Severity.UNUSABLE
    return Severity.MEANING if comparison.needs_upgrade else None


def _has_run(comparison: Comparison) -> bool:
    """Return whether the steps that differ have the code with which they ran last, apart from their columns."""
    stored, current = comparison.stored.stages, comparison.current.stages
    names = (step.label for step in comparison.stages if step not in comparison.column_edits)
    return all(name in stored and stored[name].logic == current[name].logic for name in names)
