"""Tracks which source offsets have reached an operator, so that lookups can wait for a derived table.

Each upstream task (sender) reports the source offsets that it has fully processed. While it has sent only part of an
update, it reports no offsets. This prevents a lookup from running between the removal of a row's old value and the
arrival of its new value.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

from moldau.streams.dsl.plan import InputPlan, OperatorPlan
from moldau.streams.dsl.topology import SourceNode

Offsets = Mapping[tuple[str, int], int]  # by topic and partition; a missing offset counts as 0


def has_reached(offsets: Offsets, ends: Offsets, topics: Collection[str]) -> bool:
    """Return whether `offsets` have reached `ends` in all of `topics`.

    If `ends` is empty, the end offsets are not known yet, and count as not reached.
    """
    if not ends:
        return not topics
    return all(offsets.get(place, 0) >= end for place, end in ends.items() if place[0] in topics)


@dataclass(slots=True)
class InputOffsets:
    """Collects the source offsets that an operator's upstream tasks (senders) have reported.

    The offsets are kept only in memory, because the senders report them repeatedly.
    """

    _inputs: Mapping[int, InputPlan]  # the inputs that report offsets
    _partitions: dict[int, int]  # the number of senders of each input
    _reports: dict[tuple[int, int], Offsets] = field(default_factory=dict)
    _results: dict[int | None, Offsets] = field(default_factory=dict, compare=False)  # None stands for all inputs
    _last_test: tuple[Offsets, Collection[str], int, bool] | None = field(default=None, compare=False)

    @staticmethod
    def of(plan: OperatorPlan, partitions: Mapping[int, int]) -> InputOffsets:
        inputs = {index: input for index, input in plan.inputs.items() if input.tracked_topics}
        return InputOffsets(inputs, dict(partitions))

    def copy(self) -> InputOffsets:
        return InputOffsets(self._inputs, dict(self._partitions), dict(self._reports), dict(self._results))

    def report(self, input: int, partitions: int, reports: Mapping[Any, Offsets]) -> None:
        """Record the offsets of some senders of an input, which has at least `partitions` senders."""
        if input in self._inputs:
            self._partitions[input] = max(partitions, self._partitions.get(input, 1))
            self._reports.update(reports)
            self._results.clear()
            self._last_test = None

    def of_input(self, index: int) -> Offsets:
        """Return the source offsets up to which all records have arrived through one input."""
        if index not in self._results:
            self._results[index] = self._lowest(index) if index in self._inputs else {}
        return self._results[index]

    def has_reached(self, index: int, ends: Offsets, topics: Collection[str]) -> bool:
        """Return whether one input has reached `ends` in `topics`. The answer is cached, as all partitions ask it."""
        test = self._last_test
        if test is None or test[0] is not ends or test[1] != topics or test[2] != index:
            test = self._last_test = ends, topics, index, has_reached(self.of_input(index), ends, topics)
        return test[3]

    def _lowest(self, index: int) -> Offsets:
        reports = [self._reports.get((index, partition), {}) for partition in range(self._partitions.get(index, 1))]
        if isinstance(self._inputs[index].root.what, SourceNode):  # each sender reads a different partition
            return {place: offset for report in reports for place, offset in report.items()}
        return {place: min(report.get(place, 0) for report in reports) for place in reports[0]}

    def combined(self) -> Offsets:
        """Return the lowest offset of each source partition, over all inputs that carry its topic."""
        if None not in self._results:
            inputs = [(input.tracked_topics, self.of_input(index)) for index, input in self._inputs.items()]
            places = {place for _, offsets in inputs for place in offsets}
            self._results[None] = {
                place: min((offsets.get(place, 0) for topics, offsets in inputs if place[0] in topics), default=0)
                for place in places
            }
        return self._results[None]
