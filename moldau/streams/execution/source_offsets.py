"""Tracks which source offsets have reached an operator, so that lookups can wait for a derived table.

Each upstream task (sender) reports the source offsets that it has fully processed. While it has sent only part of an
update, it reports no offsets. This prevents a lookup from running between the removal of a row's old value and the
arrival of its new value.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from moldau.streams.dsl.plan import OperatorPlan
from moldau.streams.dsl.topology import SourceNode

Offsets = Mapping[tuple[str, int], int]  # by topic and partition; a missing offset counts as 0


def has_reached(offsets: Offsets, ends: Offsets, topics: Collection[str]) -> bool:
    """Return whether `offsets` have reached `ends` in all of `topics`.

    If `ends` is empty, the end offsets are not known yet, and count as not reached.
    """
    if not ends:
        return not topics
    return all(offsets.get(place, 0) >= end for place, end in ends.items() if place[0] in topics)


class InputOffsets:
    """Collects the source offsets that an operator's upstream tasks (senders) have reported.

    `partitions` has the number of senders of each input, and the caller keeps it current. The offsets are kept only in
    memory, because the senders report them repeatedly.
    """

    def __init__(self, plan: OperatorPlan, partitions: Mapping[int, int]) -> None:
        self._inputs = {index: input for index, input in plan.inputs.items() if input.tracked_topics}
        self._partitions = partitions
        self._reports: dict[tuple[int, int], Offsets] = {}

    def report(self, sender: tuple[int, int], offsets: Offsets) -> None:
        self._reports[sender] = offsets

    def of_input(self, index: int) -> Offsets:
        """Return the source offsets up to which all records have arrived through one input."""
        if index not in self._inputs:
            return {}
        reports = [self._reports.get((index, partition), {}) for partition in range(self._partitions.get(index, 1))]
        if isinstance(self._inputs[index].root.what, SourceNode):  # each sender reads a different partition
            return {place: offset for report in reports for place, offset in report.items()}
        return {place: min(report.get(place, 0) for report in reports) for place in reports[0]}

    def combined(self) -> Offsets:
        """Return the lowest offset of each source partition, over all inputs that carry its topic."""
        inputs = [(input.tracked_topics, self.of_input(index)) for index, input in self._inputs.items()]
        places = {place for _, offsets in inputs for place in offsets}
        return {
            place: min((offsets.get(place, 0) for topics, offsets in inputs if place[0] in topics), default=0)
            for place in places
        }
