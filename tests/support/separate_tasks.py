"""A test driver whose tasks exchange rows as if each ran in a process of its own."""

from moldau.streams.testing import TestDriver


class SeparateTasksDriver(TestDriver):
    """Sends all rows through the repartition topics while `is_separate` is set. A change takes effect at a restart."""

    is_separate = True

    def _start(self):
        super()._start()
        if self.is_separate:
            handover = self._engine.handover
            handover.receivers.clear()
            handover.owned.clear()
            handover.unread.clear()
            self._engine._task_count += 1  # The engine must not take itself for the only process.
