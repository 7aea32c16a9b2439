"""Replaces steps in a program that has not started yet. SQL uses this when it translates its queries again."""

from __future__ import annotations

from collections.abc import Container

from moldau.streams.dsl.topology import Step, next_step_number, steps


def move_step(step: Step, place: Step) -> None:
    """Move a stateless step, with all steps after it, to another position in the topology.

    The argument `place` is the step to replace. It must be equivalent to the moved step, and have no steps after it.
    """
    assert step.previous is not None
    assert place.previous is not None
    step.previous.next.remove(step)
    place.previous.next[place.previous.next.index(place)] = step
    step.previous = place.previous
    for _, later in steps([step]):  # a step needs a higher number than its inputs
        later.number = next_step_number()


def remove_dead_ends(step: Step, outdated: Container[Step]) -> bool:
    """Remove the branches after `step` that end only in outdated steps. Return whether `step` is still needed."""
    if not step.next:
        return step not in outdated
    step.next = [later for later in step.next if remove_dead_ends(later, outdated)]
    return bool(step.next)
