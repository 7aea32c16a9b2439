"""A Java consumer that reads a topic in a fetch session (java/Tailing.java), and how far it has read."""

from __future__ import annotations

import subprocess
import threading
from collections.abc import Mapping

from tests.support import peer


class JavaConsumer:
    """Runs until `close`."""

    def __init__(self, bootstrap: str, topic: str, partitions: int) -> None:
        self.received: dict[int, int] = {}  # the last offset of each partition
        self._changed = threading.Condition()
        command = peer.java(str(peer.SOURCES / "Tailing.java"), bootstrap, topic, str(partitions))
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def receives(self, offsets: Mapping[int, int], timeout_s: float) -> bool:
        """Whether it has the record at each partition's offset within the time."""
        with self._changed:
            return self._changed.wait_for(
                lambda: all(self.received.get(index, -1) >= offset for index, offset in offsets.items()), timeout_s
            )

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._reader.join()

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for line in lines:
                index, offset = map(int, line.split())
                with self._changed:
                    self.received[index] = offset
                    self._changed.notify_all()
