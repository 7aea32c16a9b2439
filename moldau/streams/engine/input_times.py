"""Tracks how far the senders of an operator's partition have advanced in event time."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from moldau.streams.execution.input_rows import Sender
from moldau.streams.execution.operator import InputProgress
from moldau.streams.execution.source_offsets import InputOffsets, Offsets
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress, combined_progress


class ProgressReport(NamedTuple):
    """The new progress of some senders of one input, which has `partitions` senders in all."""

    input: int
    partitions: int
    times: Mapping[Sender, TimeProgress]
    read_ms: Mapping[Sender, int]
    offsets: Mapping[Sender, Offsets]

    @staticmethod
    def of(
        input: int, partitions: int, times: Mapping[int, TimeProgress], offsets: Mapping[int, Offsets]
    ) -> ProgressReport:
        """Build a report from the progress and the source offsets of each sending partition."""
        senders = {Sender(input, partition): time for partition, time in times.items()}
        read_ms = {sender: time.read_ms for sender, time in senders.items() if time.read_ms != UNKNOWN}
        for sender in read_ms:
            senders[sender] = senders[sender]._replace(read_ms=UNKNOWN)
        reached = {sender: offsets[sender.partition] for sender in senders if sender.partition in offsets}
        return ProgressReport(input, partitions, senders, read_ms, reached)


@dataclass(slots=True)
class InputTimes:
    """The reports that a partition of an operator has received. Partitions with equal reports share an instance."""

    inputs: int
    watermark: int
    partitions: dict[int, int]  # the number of senders of each input
    senders: dict[Sender, TimeProgress]
    offsets: InputOffsets
    read_ms: dict[Sender, int] = field(default_factory=dict)  # each sender's last known `TimeProgress.read_ms`
    # A rebuild sets this time to make the operator emit its due results. Every sender counts as having reached it.
    least_closing: int = UNKNOWN
    in_step: frozenset[int] = frozenset()  # the inputs for which `combined_progress` gets this flag
    _heard: set[Sender] = field(default_factory=set, compare=False)
    _stored: list[tuple[int, int, int]] | None = field(default=None, compare=False)

    def copy(self) -> InputTimes:
        parts = dict(self.partitions), dict(self.senders), self.offsets.copy(), dict(self.read_ms)
        return InputTimes(self.inputs, self.watermark, *parts, self.least_closing, self.in_step, set(self._heard))

    def update(self, report: ProgressReport) -> None:
        # Keep the highest partition count, because a sender may not know about added partitions yet.
        self.partitions[report.input] = max(report.partitions, self.partitions.get(report.input, 0))
        self.senders.update(report.times)
        self._heard.update(report.times)
        self.read_ms.update(report.read_ms)
        self.offsets.report(report.input, report.partitions, report.offsets)
        self._stored = None

    def await_report(self, sender: Sender) -> None:
        """Record that a sender is active. The progress that follows its rows may arrive only after the next commit."""
        if known := self.senders.get(sender):
            self.senders[sender] = TimeProgress(known.shown, known.shown)
        self.offsets.report(sender.input, 1, {sender: {}})

    def await_silent(self) -> None:
        """Stop treating those senders as idle that have not reported since the last call."""
        self.senders |= {sender: time.silent() for sender, time in self.senders.items() if sender not in self._heard}
        self._heard.clear()

    def stored_senders(self) -> list[tuple[int, int, int]]:
        """Return the input, the partition and the watermark of each sender, for a checkpoint."""
        if self._stored is None:
            self._stored = sorted([(*sender, time.shown) for sender, time in self.senders.items()])
        return self._stored

    def progress(self) -> InputProgress:
        """Combine the reported times. The caller stores the result's watermark."""
        least = self.least_closing  # this lower bound also applies to inputs that have sent nothing
        partitions = self.partitions if least == UNKNOWN else dict.fromkeys(range(self.inputs), 1) | self.partitions
        expected = (Sender(input, at) for input, count in partitions.items() for at in range(count))
        senders = {sender: self.senders.get(sender) or TimeProgress() for sender in expected}
        if least != UNKNOWN:
            senders = {sender: time._replace(closing=max(time.closing, least)) for sender, time in senders.items()}
        inputs = []
        for input in range(self.inputs):
            times = [time for sender, time in senders.items() if sender.input == input]
            inputs.append(combined_progress(times or [TimeProgress()], in_step=input in self.in_step))
        combined = combined_progress(inputs)
        watermark = max(self.watermark, combined.shown)
        combined = combined._replace(shown=watermark, closing=max(watermark, combined.closing))
        is_complete = len(partitions) == len(inputs)
        read_ms = min(self.read_ms.get(sender, UNKNOWN) for sender in senders) if is_complete else UNKNOWN
        return InputProgress(combined, inputs, senders, is_complete, read_ms)
