"""Some steps cannot take a record back, so they get only the final results of a window or an outer join.

These are `process`, `deduplicate`, `reduce`, accumulators without `retract`, sessions, sliding windows and windows of
processing time. The results wait in a step named `NAME-final` until their window has closed. An outer join needs
`within` or `window`. A table without windows has no final results, so these steps reject it.

If idleness has closed a window and its result is revised later, the program stops with `ResultRevised`. With
`dead_letters=` or `errors="skip"`, the step keeps the first result instead. The outdated and the corrected result are
then counted as `broken`, and go to the dead letter topic if there is one. A correction with another key, or the pair of
an outer join, is processed as a new record. With `idle=None`, no result is revised.

Implementation:

Gives a step that cannot take a record back the final results of windows and joins. Does not import polars.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from moldau.streams.dsl.topology import AggregationNode, InputNode, OperatorInput, OperatorNode, Step, add_operator
from moldau.streams.dsl.windows import DynamicWindow


@dataclass(frozen=True, eq=False)
class FinalResultsNode(OperatorNode):
    """Passes each result on once, when its window has closed. `reader` is the name of the step that follows."""

    reader: str

    shape = "results that are not final yet"

    def __str__(self) -> str:
        return f"wait {self.name}: until results are final"


def final_results(step: Step, reader: str, register: Callable[[str], None], index: int = 0) -> Step:
    """The records of `step` without retractions, for input `index` of `reader`. Raises ValueError if none is final."""
    if not step.is_updating:
        return step
    if not step.becomes_final:
        raise ValueError(
            f"{reader} cannot take a record back, and the results of {step.label} can be updated at any time: "
            "give that step a window, or write its results into a topic and read that as a stream"
        )
    name = f"{reader}-final" + (f"-{index + 1}" if index else "")
    register(name)
    sent = OperatorInput(step, keeps_null_keys=True, is_timed=False)
    return add_operator(FinalResultsNode(name, reader), step.value, [sent], is_updating=False)


def aggregation_input(step: Step, what: AggregationNode, register: Callable[[str], None]) -> Step:
    """`step`, or its final results if it has such and `what` cannot take a retraction."""
    window = what.group.window
    accumulators = [each.accumulator for each in what.aggregates.values() if each.accumulator is not None]
    only_adds = (
        what.reduces
        or isinstance(window, DynamicWindow)
        or (window is not None and window.by_clock)
        or not all(hasattr(accumulator, "retract") for accumulator in accumulators)
    )
    return final_results(step, what.name, register) if only_adds and step.becomes_final else step


def feeds_final_results(step: Step) -> bool:
    """Whether a retraction by `step` can reach a step that needs final results."""
    following = [step.what.operator] if isinstance(step.what, InputNode) else step.next
    return isinstance(step.what, FinalResultsNode) or any(map(feeds_final_results, following))
