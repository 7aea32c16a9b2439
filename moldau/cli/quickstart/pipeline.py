"""The quickstart's data pipeline: a connect worker writes log lines to a topic, and a consumer group counts them.

    files -> file source (one transaction for lines and source offsets) -> topic -> two members of a group -> counts

The counts are saved in the data directory about once a second; `moldau.cli.quickstart.line_counts` explains why they
agree with the topic after a crash.
"""

from __future__ import annotations

import math
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaException

from moldau.cli.common.ack_monitor import AckMonitor
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.quickstart.line_counter import LineCounter
from moldau.cli.quickstart.line_counts import LineCounts
from moldau.cli.quickstart.line_source import QuickstartSource, path_list
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.diagnostics.connectivity import FailureWatch
from moldau.connect.files.offsets import source_offset
from moldau.connect.files.positions import HEADER, FilePosition, position_of
from moldau.connect.runtime.offsets.offset_admin import list_offsets
from moldau.connect.runtime.tasks import TaskFenced, TaskState, WorkerTask
from moldau.connect.runtime.worker import ConnectWorker
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.files import OsFiles

PARTITIONS = 4
STATE_NAME = "quickstart.json"
# Not `connect-offsets`: a demo should not create or write the topic that a cluster's real workers share.
OFFSETS_TOPIC = "quickstart-offsets"

_WORKER = {
    "group.id": "quickstart",
    "offset.storage.topic": OFFSETS_TOPIC,
    "offset.storage.partitions": "1",
    "value.converter": "ByteArrayConverter",
    "task.shutdown.graceful.timeout.ms": "5000",
}
_SAVE_EVERY_S = 1.0
# A cluster's first transaction has to wait for the creation of its transaction log.
_COMMIT_TIMEOUT_S = 30.0
# Stop waiting for the members after this long without progress.
_STALLED_S = 60.0


class LogPipeline:
    """Streams log files into a topic, and counts their lines.

    Call `start`, then `serve` regularly, then `drain` and `close`. Read `counts` only while holding `lock`.
    """

    def __init__(self, address: str, topic: str, data_dir: Path, paths: Sequence[str], *, once: bool) -> None:
        """Create the quickstart's topic, and set up the file connector and the line counter."""
        self.address = address
        self.topic = topic
        self._connection = connection = Connection.build(address, address)
        self._once = once
        self._state_path = data_dir / STATE_NAME
        self._began_s = self._saved_at = time.monotonic()
        self._cluster = Admin(connection)
        self._cluster.create_unless_exists(topic, PARTITIONS, replication_factor=-1, configs={})
        self._ids = self._cluster.id(), self._cluster.topics([topic])[0].id
        saved = self._state_path.read_bytes() if self._state_path.exists() else b""
        self.counts = LineCounts.decode(saved, *self._ids)
        self._counter = LineCounter(connection, topic, self.counts)
        self.lock = self._counter.lock
        self._worker = ConnectWorker(WorkerSettings(_WORKER), connection, once=once)
        settings = {
            # Source offsets are stored by connector name. The name includes the topic's id, so that a recreated topic
            # gets all lines again.
            "name": f"{topic}-{self._ids[1]}",
            "connector.class": f"{QuickstartSource.__module__}:{QuickstartSource.__name__}",
            "file": path_list(paths),
            "excluded": path_list([str(data_dir)]),
            "topic": topic,
        }
        self._connector = self._worker.create(settings, TaskState.STOPPED)
        self._task: WorkerTask
        ends = self._ends()
        self.counts.begin_run(ends)
        if any(ends.values()):
            self._recover_offsets()
        self._commits = AckMonitor(FailureWatch(connection), _COMMIT_TIMEOUT_S)

    def start(self) -> None:
        self._worker.set_state(self._connector.config.name, TaskState.RUNNING)
        (self._task,) = self._connector.tasks
        self._counter.start()

    @property
    def is_reading(self) -> bool:
        return self._task.alive

    @property
    def read(self) -> dict[str, int]:
        """The number of lines of each file that this run has committed."""
        return dict.copy(self._task.counts)  # copy atomically, because the task's thread adds entries

    @property
    def left_out(self) -> Mapping[str, str]:
        """The files that are not read, with the reason."""
        source = self._task.connector
        return source.left_out if isinstance(source, QuickstartSource) else {}

    def serve(self) -> None:
        """Raise any permanent failure of the source or the consumers, and save the counts when that is due."""
        self._counter.check()
        self._check_source()
        if time.monotonic() - self._saved_at > _SAVE_EVERY_S:
            self._save()

    def lag(self) -> int:
        """Return the number of lines, from this run and earlier runs, that are not counted yet."""
        with self.lock:
            return self.counts.backlog() + max(0, sum(self.read.values()) - self.counts.counted)

    def drain(self) -> bool:
        """Stop reading, and wait until all lines are counted. Return False if the consumers stall first."""
        self._task.request_stop()
        while not self._task.join(time.monotonic() + 0.05):
            self.serve()
        self._check_source()
        ends = self._ends()
        moved = time.monotonic()
        last = -1
        while (left := self._left(ends)) > 0:
            if left != last:
                moved = time.monotonic()
                last = left
            elif time.monotonic() - moved > _STALLED_S:
                return False
            time.sleep(0.01)
            self.serve()
        return True

    def close(self) -> None:
        """Stop the source and the members, and save the counts."""
        self._worker.close()
        self._counter.close()
        self._save()

    def summary(self) -> dict[str, Any]:
        """Return the statistics of this run, as `--output json` shows them."""
        counts = self.counts
        read = self.read
        return {
            "topic": self.topic,
            "bootstrap": self.address,
            "data_dir": str(self._state_path.parent),
            "lines_read": sum(read.values()),
            "lines_counted": counts.counted,
            "caught_up": counts.caught_up,
            "repeated": counts.repeated,
            "seconds": round(time.monotonic() - self._began_s, 3),
            "sources": {
                source: {
                    "read": read.get(source, 0),
                    "counted": sum(counts.run.get(source, {}).values()),
                    "severities": counts.run.get(source, {}),
                }
                for source in sorted(set(read) | set(counts.run))
            },
            "left_out": dict(sorted(self.left_out.items())),
        }

    def _check_source(self) -> None:
        """Raise an error if the file source has failed permanently, or if its commits have stalled."""
        task = self._task
        source = self._task.connector
        is_final = not task.alive or isinstance(task.failure, TaskFenced)
        if task.state is TaskState.FAILED and task.failure is not None and is_final:
            raise task.failure
        pending = source.uncommitted_lines if isinstance(source, QuickstartSource) else 0
        # Detect a task that hangs while it starts. Count it as having an uncommitted line, so that the commit timeout
        # applies.
        if task.state is not TaskState.RUNNING:
            pending += 1
        try:
            self._commits.check(task.records + pending, pending, waiting=self._once or task.stopping.is_requested)
        except KafkaException:
            raise CliError(
                f"commits to {self._connection.bootstrap} have stalled; the next run reads the uncommitted lines again",
                hint="the cluster must be available and support transactions",
                code=Exit.TIMEOUT,
            ) from None

    def _recover_offsets(self) -> None:
        """Rebuild the source offsets from the lines in the topic, if none are stored. The write is atomic."""
        config = self._connector.config
        # This aborts a killed run's transaction, which would block the reads below until its timeout.
        self._worker.change_offsets(config.name, [])
        if list_offsets(config.name, self._worker.settings, self._connection, is_source=True):
            return
        if offsets := [source_offset(generation, position) for generation, position in self._positions().items()]:
            self._worker.change_offsets(config.name, list(offsets))

    def _positions(self) -> dict[str, FilePosition]:
        """Return the last position that was read in each log file, including rotated files.

        Releases up to 0.2 stored no source offsets. They saved positions in `quickstart.json` from time to time. Newer
        positions are taken from the records' headers.
        """
        positions = dict(self.counts.positions)
        starts = self.counts.nexts if positions else {}
        with BulkReader(self._connection) as reader:
            for partition, record in reader.whole_topic(self.topic, math.inf):
                header = dict(record.headers).get(HEADER)
                if header is None or record.offset < starts.get(partition, 0):
                    continue
                path = bytes(record.key or b"").decode(errors="backslashreplace")
                if parsed := position_of(path, bytes(record.value or b""), bytes(header), record.timestamp):
                    positions[parsed[0]] = parsed[1]
        return positions

    def _save(self) -> None:
        """Save the line counts, so that the next run of the quickstart can continue from them."""
        with self.lock:
            content = self.counts.encode(*self._ids)
        OsFiles().write_file(str(self._state_path), content)
        self._saved_at = time.monotonic()

    def _left(self, ends: Mapping[int, int]) -> int:
        """Return the number of offsets before `ends` that are not counted yet."""
        with self.lock:
            return self.counts.offsets_before(ends)

    def _ends(self) -> dict[int, int]:
        """Return the end offset of each partition of the topic."""
        (topic,) = self._cluster.topics([self.topic])
        offsets = self._cluster.required_offsets(topic.keys, latest=True)
        return {partition: end for (_, partition), end in offsets.items()}
