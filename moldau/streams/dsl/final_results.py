"""Inserts a step that holds results back until they are final. Does not import polars.

Some steps cannot handle retractions: `process`, `deduplicate`, `reduce`, accumulators without `retract`, sessions,
sliding windows and processing-time windows. If such a step follows a window or an outer join, its input waits in a step
named `NAME-final` until the window has closed. A table without windows has no final results, so it is rejected as an
input.

A record that arrives afterwards can still change the result. If late records revise, the inserted step passes the new
result to a processor, and drops it for the other steps. Otherwise it reports the change as `ResultRevised`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from moldau.streams.dsl.operator_traits import COPIED, Remembers
from moldau.streams.dsl.time_rules import TimeRules
from moldau.streams.dsl.topology import AggregationNode, InputNode, OperatorInput, OperatorNode, Step, add_operator
from moldau.streams.dsl.windows import DynamicWindow


@dataclass(frozen=True, eq=False)
class FinalResultsNode(OperatorNode):
    """Passes each result on once, when its window has closed. `reader` is the name of the step that follows."""

    reader: str
    passes_revisions: bool = False

    shape = "results that are not final yet"
    is_row_by_row = True
    remembers = Remembers.RECENT_ROWS
    emits_final_results = True
    field_origins = COPIED

    @property
    def awaits_idle(self) -> bool:
        return not self.passes_revisions

    def time_note(self, rules: TimeRules) -> str:
        if not rules.revises:
            return ""
        if self.passes_revisions:
            return f"{self.reader} gets a revised result as a further record, so a sum must check ctx.is_revision"
        return f"{self.reader} keeps each first result; a revision is dropped and counted as revised"

    def __str__(self) -> str:
        return f"wait {self.name}: until results are final"


def final_results(
    step: Step, reader: str, register: Callable[[str], None], index: int = 0, *, passes_revisions: bool = False
) -> Step:
    """Return a step that emits only the final results of `step`, and therefore no retractions.

    `reader` names the step that will read the results. `index` says which input of `reader` gets them. Raise ValueError
    if the results never become final.
    """
    if not step.is_updating:
        return step
    if not step.becomes_final:
        raise ValueError(
            f"{reader} cannot handle retractions, but the results of {step.label} can be updated at any time: "
            "give that step a window, or write its results into a topic and read that as a stream"
        )
    name = f"{reader}-final" + (f"-{index + 1}" if index else "")
    register(name)
    sent = OperatorInput(step, keeps_null_keys=True, is_timed=False)
    return add_operator(FinalResultsNode(name, reader, passes_revisions), step.value, [sent], is_updating=False)


def aggregation_input(step: Step, what: AggregationNode, register: Callable[[str], None]) -> Step:
    """Return the input step for an aggregation.

    Normally this is `step` itself. An aggregation that cannot handle retractions needs final results, however. If the
    results of `step` eventually become final, insert a step that waits for them, and return that step.
    """
    window = what.group.window
    accumulators = [column.accumulator for column in what.aggregates.values() if column.accumulator is not None]
    only_adds = (
        what.reduces
        or isinstance(window, DynamicWindow)
        or (window is not None and window.by_clock)
        or not all(hasattr(accumulator, "retract") for accumulator in accumulators)
    )
    return final_results(step, what.name, register) if only_adds and step.becomes_final else step


def feeds_final_results(step: Step) -> bool:
    """Return whether a retraction by `step` can reach a step that needs final results."""
    following = [step.what.operator] if isinstance(step.what, InputNode) else step.next
    return isinstance(step.what, FinalResultsNode) or any(map(feeds_final_results, following))
