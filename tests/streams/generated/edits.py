"""Judges what an edit needs, from the two generated programs alone. It must not use Moldau's own comparison."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum

from tests.streams.generated.programs import Program

_STORED_TABLES = {"source", "as_table", "aggregate", "aggregate_all", "aggregate_impure", "reduce", "explode"}


class Outcome(StrEnum):
    STARTED = "started"
    KEPT = "kept the state"
    REBUILT = "rebuilt"
    DECLINED = "declined"  # the diff warns that a rebuild is not exact, so the old version continues
    STOPPED = "stopped"  # no option gives exact results, so the old version continues


@dataclass(frozen=True)
class Edit:
    """`expired` has the input topics that have lost records."""

    old: Program
    new: Program
    expired: Collection[str]

    @property
    def changes(self) -> set[str]:
        """What differs: "name", "class", "read", "columns", or "logic", which alone can change `g` and `v`."""
        changes = {change for output in self.new.outputs for change in self._changes(output.variable)}
        return changes if self.old.outputs == self.new.outputs else changes | {"logic"}

    @property
    def may_apply_from_now(self) -> bool:
        """Whether Moldau may start it with a warning, and mix the results of both versions."""
        return "logic" in self.changes and "app.stream" in self.old.text + self.new.text

    @property
    def may_keep_state(self) -> bool:
        return self.changes <= {"class", "columns"}

    @property
    def may_stop(self) -> bool:
        return bool(self.expired) or any(step.operator == "aggregate_with_ttl" for step in self.new.used_steps)

    def is_needless(self, outcome: Outcome) -> bool:
        """Return whether Moldau has asked for an option, or for history, that the edit does not need."""
        if self.changes <= {"name", "class"} and _wide_tables(self.old) == _wide_tables(self.new):
            return outcome is not Outcome.STARTED
        if outcome is not Outcome.STOPPED:
            return False
        if self.may_keep_state and not self._adds_retracting_column():
            return True
        return not any(
            self._lacks_history(output.variable)
            for output in self.new.outputs
            if output not in self.old.outputs or self._changes(output.variable) - {"name"}
        )

    def _changes(self, variable: str) -> set[str]:
        """Return what differs in a step and in the steps before it."""
        old = self.old.by_variable.get(variable)
        new = self.new.by_variable[variable]
        if old is None or old.inputs != new.inputs:
            return {"logic"}
        changes = {change for earlier in new.inputs for change in self._changes(earlier)}
        changes |= {field for field in ("name", "read") if getattr(old, field) != getattr(new, field)}
        for option, choice in new.options.items() - old.options.items():
            is_class = {choice, old.options[option]} == {"Row", "WideRow"}
            if is_class:
                changes.add("class")
            elif option == "unrelated":
                changes.add("columns")
            else:
                changes.add("logic")
        return changes

    def _adds_retracting_column(self) -> bool:
        inputs = (
            self.new.relations[step.inputs[0]]
            for step in self.new.used_steps
            if step.options.get("unrelated") and step != self.old.by_variable[step.variable]
        )
        return any(rows.is_table or rows.is_revised for rows in inputs)

    def _lacks_history(self, variable: str, *, needs_versions: bool = False) -> bool:
        """Return whether a step's results follow neither from unchanged stored tables nor from complete topics."""
        step = self.new.by_variable[variable]
        is_stored = step.operator in _STORED_TABLES and self.new.relations[variable].is_table
        if is_stored and not needs_versions and self._changes(variable) <= {"name"}:
            return False
        if variable in self.expired or step.operator == "aggregate_with_ttl":
            return True
        needs_versions |= step.operator == "look_up" or bool(step.read)  # stored rows may lack that field
        return any(self._lacks_history(earlier, needs_versions=needs_versions) for earlier in step.inputs)


def _wide_tables(program: Program) -> set[str]:
    """Return the table outputs that may contain the extra field, and thereby use it."""
    return {topic for topic, rows in program.topics.items() if rows.is_table and rows.is_wide}
