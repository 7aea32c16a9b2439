"""Finds how an edit of a class affects stored values.

Stored rows may lack a field that was added, and the values of a removed field may be lost. A captured SQL table stores
only the columns that queries read, so a column counts as added when the first query begins to read it.
"""

from __future__ import annotations

from contextlib import closing
from typing import Protocol

from msgspec.structs import replace

from moldau.streams.dsl.operator_traits import Remembers
from moldau.streams.dsl.plan import OperatorPlan
from moldau.streams.dsl.topology import SourceNode, Step, captured_table_of
from moldau.streams.editing.field_use import ANY_FIELD, FieldUse
from moldau.streams.editing.manifest import Manifest, StoredOutput
from moldau.streams.editing.program_graph import ProgramGraph, Stage, remembered_by, stores_topic_rows
from moldau.streams.editing.severity import MIXED, Difference, Severity
from moldau.streams.editing.storage import ProgramStorage, whole_topic
from moldau.streams.operators.processor import processor_states
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.processor_state import InvalidState

UNRECORDED_COLUMNS = Difference(
    Severity.FORWARD,
    "its older rows may have NULL in a column that no view read when Moldau 0.6 stored them",
    "its older rows keep any such NULL until they change",
)


class ComparedProgram(Protocol):
    """The part of a `Comparison` that is available while its differences are being computed."""

    graph: ProgramGraph
    stored: Manifest
    current: Manifest

    def has_read(self, ends: list[Step]) -> bool: ...

    def has_waiting_records(self, stage: Stage) -> bool: ...


class FieldEdits:
    """Finds how edits to fields affect a program.

    A processor's stored state may have fields that were removed from its state class. The attribute `dropped` holds
    these fields, by processor.
    """

    def __init__(self, comparison: ComparedProgram, fields: FieldUse, storage: ProgramStorage) -> None:
        """Prepare to find out how edited fields affect a stream program's stored state."""
        self._comparison = comparison
        self._fields = fields
        self._storage = storage
        self._graph = comparison.graph
        self._stored = comparison.stored
        self._current = comparison.current
        self._ignore_unused_fields()
        self._lacking = {step: self._lacking_fields(stage) for step, stage in self._graph.stages.items()}
        self.dropped: dict[str, list[str]] = {}

    def added_to(self, difference: Difference | None, stage: Stage) -> Difference | None:
        """Return `difference`, which says how a stateful step has changed, with the effects of edited fields added."""
        if difference and difference.severity is Severity.UNUSABLE:
            return difference
        difference = self._of_rows(stage.step, difference)
        if isinstance(stage, OperatorPlan) and stage.what.has_user_state:
            return self._of_stored_state(stage, difference) or difference
        return difference

    def has_unrecorded_columns(self, step: Step) -> bool:
        """Return whether a SQL table may lack columns that no manifest names, and the user has not accepted that."""
        return self._current.stages[step.label].unread is not None and self._lacking[step].get(ANY_FIELD) is False

    def lacking(self, cleared: set[Step], *, are_rebuilt: bool) -> dict[str, dict[str, bool]]:
        """Return the fields that each stateful step's rows may lack, to be stored as `Manifest.lacking`.

        `cleared` has the steps whose differences the user has dealt with. If `are_rebuilt` is true, they were rebuilt
        and lack nothing. Otherwise the user has accepted their missing fields with `--keep-state`.
        """
        lacking = dict(self._lacking)
        for step in filter(lacking.get, cleared):
            kept = {} if are_rebuilt else lacking[step]
            lacking[step] = kept | dict.fromkeys(kept.keys() & {ANY_FIELD, *self._fields.needed_by(step)}, True)
        return {step.label: fields for step, fields in lacking.items() if fields}

    def _ignore_unused_fields(self) -> None:
        """Ignore edits that change only unused fields, by copying the new fingerprints into the stored manifest."""
        graph = self._graph
        stored = self._stored
        for step in (step for step in graph.stages if step.label in stored.stages):
            old = stored.stages[step.label]
            new = self._current.stages[step.label]
            rows = zip(old.rows, new.rows, strict=False)
            is_retyped = any(was[path] != now[path] for was, now in rows for path in was.keys() & now.keys())
            has_same_rows = old.columns == new.columns or stores_topic_rows(step, or_versions=True)
            if old.used[0] == new.used[0] and has_same_rows and not is_retyped:
                is_same = old.used == new.used and not self._skips_records([step])
                stored.stages[step.label] = replace(old, meaning=new.meaning, logic=(new if is_same else old).logic)
        for topic, output in self._current.outputs.items():
            earlier = stored.outputs.get(topic, StoredOutput())
            if earlier.used == output.used and earlier.meaning != "":
                logic = (earlier if self._skips_records(graph.sinks[topic]) else output).logic
                stored.outputs[topic] = replace(earlier, meaning=output.meaning, logic=logic)

    def _skips_records(self, ends: list[Step]) -> bool:
        """Return whether a source before these steps skips unreadable records.

        If so, even an unused field matters: changing its type can change which records are readable.
        """
        return any(isinstance(step.what, SourceNode) and step.what.tolerant for step in self._graph.before(ends))

    def _lacking_fields(self, stage: Stage) -> dict[str, bool]:
        """Return the fields that a stateful step's stored rows or waiting records may lack.

        A field maps to True if the user has agreed that old rows get the field's default value.
        """
        step = stage.step
        old = self._stored.stages.get(step.label)
        new = self._current.stages[step.label]
        if old is None or not self._comparison.has_read([step]):
            return {}
        if not old.rows and any(new.rows) and step.is_table and old.meaning not in ("", new.meaning):
            return {ANY_FIELD: True}  # any field may be missing, because an earlier release did not record them
        rows = zip(old.filled_fields, new.filled_fields, strict=False)
        gained = {path: False for was, now in rows if was - {ANY_FIELD} for path in sorted(now - was)}
        if old.unread is None and new.unread is not None and self._may_have_read_fewer_columns(step):
            gained[ANY_FIELD] = False
        declared = {ANY_FIELD}.union(*new.filled_fields)
        earlier = self._stored.lacking.get(step.label, {})
        lacking = {path: earlier[path] for path in earlier if path in declared} | gained
        # These steps only buffer their input records, and do not keep them as state.
        only_waits = remembered_by(step) is Remembers.EFFECTS
        remembered = [] if only_waits else self._graph.remembered_inputs(step)
        inputs = zip(self._graph.inputs[step], new.rows, strict=True)
        held = {ANY_FIELD}.union(*(row for sent, row in inputs if sent in remembered)) if remembered else set()
        # If the old version of the program is still running, it may send more records without the new fields.
        all_matter = lacking.keys() <= held or (gained and self._storage.is_running())
        if all_matter or self._comparison.has_waiting_records(stage):
            return lacking
        return {path: lacking[path] for path in lacking if path in held}

    def _may_have_read_fewer_columns(self, table: Step) -> bool:
        """Return whether a table that version 0.6 has stored may lack columns that its queries read now.

        That version did not record which columns it decoded. But they are part of the table's `logic` fingerprint, so
        nothing is missing if every version of the program has had the current fingerprint.
        """
        source = captured_table_of(table)
        assert source is not None
        if source.topic not in self._storage.pinned_topics():
            return False  # a table with declared columns decodes all of them
        if (history := self._storage.manifest_history()) is None:
            return True
        current = self._current.stages[table.label]
        versions = (stage for manifest in history for stage in manifest.stages.values())
        return any(stage.topics == current.topics and stage.logic != current.logic for stage in versions)

    def _of_rows(self, step: Step, difference: Difference | None) -> Difference | None:
        """Check whether a step's stored rows lack fields after an edit.

        `difference` describes the step's changes found so far. Return it, updated for any missing fields.
        """
        lacking = {path for path, is_accepted in self._lacking[step].items() if not is_accepted}
        if step.is_table and (required := ", ".join(sorted(lacking & self._fields.required_by(step)))):
            return Difference(Severity.UNUSABLE, f"its stored rows lack the field {required} (give it a default)")
        if lacking and (needed := ", ".join(sorted(lacking & self._fields.needed_by(step)))):
            rows = "its stored rows" if step.is_table else "its waiting or stored records"
            reason = f"{rows} may lack the field {needed}"
            loss = f"{rows} get the default of {needed} instead of their own value"
            if self._current.stages[step.label].unread is not None:
                loss += ", so they have NULL until they change or a snapshot reads them again"
            loss += "" if step.is_table else ", or fail if there is no default"
            return Difference(Severity.MEANING, reason, loss).including(difference)
        if difference not in (None, MIXED) or not step.is_table:
            return difference
        if self.has_unrecorded_columns(step):
            return UNRECORDED_COLUMNS
        if gained := ", ".join(sorted(lacking.difference(self._stored.lacking.get(step.label, ())))):
            return Difference(Severity.FORWARD, f"it stores the new field {gained}; older rows may show its default")
        # Mark rows with missing fields as outdated, so that a later rebuild reads them again.
        return MIXED if self._lacking[step] else difference

    def _of_stored_state(self, processor: OperatorPlan, other: Difference | None) -> Difference | None:
        """Check whether an edited processor would lose stored fields, and record those fields in `dropped`.

        Return a difference that describes both this loss and `other`, the changes found so far. Return None if no field
        is lost, apart from those that earlier edits have already dropped.
        """
        name = processor.step.label
        if (old := self._stored.stages.get(name)) is None:
            return None
        is_edited = old.logic != self._current.stages[name].logic
        advice = "To keep the values, pass migrate={{{!r}: function}} to process()".format
        try:
            self.dropped[name] = _lost_fields(processor, self._storage) if is_edited else old.dropped_fields
        except InvalidState as error:
            return Difference(Severity.UNUSABLE, f"{error}. {advice('OLD_FIELD')}")
        if not (lost := [path for path in self.dropped[name] if path not in old.dropped_fields]):
            return None
        values = f"the stored values of {', '.join(map(repr, lost))}"
        reason = f"its state has no field for {values}. {advice(lost[0])}"
        loss = f"{values} are dropped"
        return Difference(Severity.MEANING, reason, loss).including(other)


def _lost_fields(processor: OperatorPlan, storage: ProgramStorage) -> list[str]:
    """Return the fields that were removed from a processor's state class, but are still stored.

    Raise InvalidState if a state cannot be read at all.
    """
    lost: set[str] = set()
    for place, offsets in whole_topic(storage, processor.changelog).items():
        with closing(MemoryBudget()) as budget:
            store = KeyedStore(budget, logged=False)
            states = processor_states(processor, store)
            for chunk in storage.read({place: offsets}):
                store.restore(chunk.records.pairs())
            lost |= states.lost_fields()
    return sorted(lost)
