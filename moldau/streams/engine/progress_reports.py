"""Tells an operator's partitions how far the tasks before it have advanced, in event time and in source offsets."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from moldau.streams.dsl.plan import InputPlan
from moldau.streams.dsl.topology import SourceNode
from moldau.streams.engine.handover import Handover
from moldau.streams.engine.input_times import ProgressReport
from moldau.streams.engine.repartition import idle_step_ms
from moldau.streams.execution.source_offsets import Offsets
from moldau.streams.execution.stream_time import ClockMode, EngineClock
from moldau.streams.state.formats import shuffle_format
from moldau.streams.state.formats.shuffle_format import ShuffleProgress
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress


class ProgressReporter:
    """Reports the progress of this process's senders for one input of an operator.

    `senders` is the input's number of partitions. `target` is the repartition topic and its partition count.
    """

    def __init__(
        self, plan: InputPlan, senders: int, target: tuple[str, int], clock: EngineClock, handover: Handover
    ) -> None:
        self.sent: dict[int, TimeProgress] = {}
        self.due: set[int] = set()  # the senders that must report even if their time is unchanged
        self._input = plan.what.index
        # Otherwise the times move only in the steps of the reports before them, and an idle sender is the usual case.
        self._is_throttled = clock.rules.awaits_quiet or isinstance(plan.root.what, SourceNode)
        self._senders = senders
        self._topic, self._targets = target
        self._clock = clock
        self._handover = handover
        self._round = handover.round
        self._offsets: dict[int, Offsets] = {}

    def include(self, sender: int, offsets: Offsets) -> None:
        """Record that a sender's rows reflect all source records before these offsets."""
        if offsets != self._offsets.get(sender, {}):
            self._offsets[sender] = offsets
            self.due.add(sender)

    def report(self, progress: Mapping[int, TimeProgress]) -> None:
        """Send any new progress to all partitions of the operator. Call this after sending the rows."""
        if self._round != self._handover.round:
            self._round = self._handover.round
            self.sent = {sender: time for sender, time in self.sent.items() if sender in progress}
            self.due.update(self.sent)
        if not self.due and progress == self.sent:
            return
        changed = {sender for sender, time in progress.items() - self.sent.items() if self._is_news(sender, time)}
        news = {sender: progress[sender] for sender in sorted(changed | self.due.intersection(progress))}
        self.due.clear()
        if not news:
            return
        self.sent.update(news)
        if local := self._handover.local(self._topic):
            self._handover.has_delivered = True
            report = ProgressReport.of(self._input, self._senders, news, self._offsets)
            self._handover.receivers[self._topic].report(local, report)
        if remote := [target for target in range(self._targets) if target not in local]:
            for sender, time in news.items():
                self._write(sender, time, remote)

    def _write(self, sender: int, progress: TimeProgress, targets: Sequence[int]) -> None:
        offsets = [(*place, offset) for place, offset in self._offsets.get(sender, {}).items()]
        message = ShuffleProgress(self._input, sender, self._senders, progress[:4], offsets)
        message.read_ms = None if progress.read_ms == UNKNOWN else progress.read_ms
        message.drained = progress.drained
        data = shuffle_format.encode(message)
        for target in targets:
            self._handover.write(self._topic, None, data, target)

    def _is_news(self, sender: int, progress: TimeProgress) -> bool:
        """Return whether a sender's progress has changed enough to be sent."""
        sent = self.sent.get(sender)
        if sent is None:
            return progress != TimeProgress()
        if progress.shown != sent.shown or progress[2:] != sent[2:]:
            return True
        # Small changes of the progress are normally not sent, which saves transactions. With a test's clock, every
        # change is sent.
        step_ms = idle_step_ms(progress) if self._is_throttled and self._clock.follows is ClockMode.NONE else 1
        return abs(progress.closing - sent.closing) >= step_ms
