"""Measures a broker's disks and replicas for the active controller, a few replicas in each tick."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from moldau.core.log.log_reader import EndMark
from moldau.core.log.partition_log import PartitionLog
from moldau.core.placement.model import disk_usage
from moldau.core.protocol.messages.broker_heartbeat import REPLICA_LOAD, UNMEASURED, BrokerLoadReport, ReplicaSize

if TYPE_CHECKING:
    from moldau.core.config.dynamic_config import DynamicBrokerConfig
    from moldau.core.log.log_dirs.log_manager import LogManager
    from moldau.core.metadata.controller.quorum_controller import QuorumController

REPLICAS_PER_TICK = 200
PERIOD_MS = 5000
PERIOD_ALONE_MS = 60_000
DELETION_SLACK_MS = 10_000  # files are deleted slightly after they are due


class _Sample(NamedTuple):
    """One measurement of a replica's size and traffic.

    `produced` (bytes) and `elapsed_ms` decay over the traffic window, so their quotient is a moving average.
    """

    at_ms: int
    # The log's end position. It is None while the replica is catching up, because those writes do not count as traffic.
    end: EndMark | None
    size: int
    delete_delay_ms: int
    produced: float = 0
    elapsed_ms: float = 0

    @property
    def traffic(self) -> int:
        return int(1000 * self.produced / self.elapsed_ms) if self.elapsed_ms else UNMEASURED


class LoadReporter:
    """Builds the periodic reports of this broker's disk usage and traffic for the balancer."""

    def __init__(self, directories: LogManager, controller: QuorumController, live: DynamicBrokerConfig) -> None:
        self._directories = directories
        self._controller = controller
        self._live = live
        self._samples: dict[tuple[bytes, int], _Sample] = {}
        # The files of a deleted log stay on disk for a while. Each entry holds the time by which they are gone, and
        # their size.
        self._deleted: list[tuple[int, int]] = []
        self._cycle: Iterator[None] | None = None
        self._now_ms = 0
        self._began_ms: int | None = None
        self._unsent: BrokerLoadReport | None = None

    def take(self) -> list[BrokerLoadReport]:
        """Hand over the newest report, once. Return it in a list, which is empty if there is no new report."""
        report = self._unsent
        self._unsent = None
        return [] if report is None else [report]

    def traffic_of(self, log: PartitionLog) -> int:
        sample = self._samples.get((log.topic_id, log.partition))
        return 0 if sample is None else max(0, sample.traffic)

    def tick(self, now_ms: int) -> None:
        """Start a measurement when one is due, and advance it by one slice of replicas."""
        controller = self._controller
        self._now_ms = now_ms
        is_alone = len(controller.image.brokers) < 2
        period_ms = PERIOD_ALONE_MS if is_alone else min(PERIOD_MS, self._live.current.balancer.interval_ms)
        is_due = self._began_ms is None or now_ms >= self._began_ms + period_ms
        if self._cycle is None and is_due and controller.broker_epoch >= 0:
            self._cycle = self._measure()
            self._began_ms = now_ms
        if self._cycle is not None and next(self._cycle, True):
            self._cycle = None

    def _measure(self) -> Iterator[None]:
        """Measure all replicas and build a load report, yielding after each slice of replicas."""
        report = BrokerLoadReport(own_topic=self._live.current.audit.topic)
        samples = {}
        rows = []
        for count, log in enumerate(list(self._directories.logs()), 1):
            image = self._controller.image
            key = (log.topic_id, log.partition)
            topic = image.topics_by_id.get(log.topic_id)
            if topic is not None and log.partition < len(topic.partitions):
                state = topic.partitions[log.partition]
                own_id = self._controller.broker_id
                sample = samples[key] = self._sample(log, self._samples.get(key), is_in_sync=own_id in state.isr)
                rows.append(REPLICA_LOAD.pack(*key, sample.size, sample.traffic))
                if own_id in state.replicas:
                    report.replica_bytes += sample.size
                    report.traffic += max(0, sample.traffic)
                if state.adding:
                    report.moving.append(ReplicaSize(*key, sample.size))
            if count % REPLICAS_PER_TICK == 0:
                yield
        self._note_deleted([self._samples[key] for key in self._samples.keys() - samples.keys()])
        self._samples = samples
        report.replicas, report.deleted_bytes = b"".join(rows), sum(size for _, size in self._deleted)
        report.disk_bytes, report.used_bytes, report.disks = disk_usage(self._spaces())
        self._unsent = report
        # Record the report directly, because a single node sends no heartbeats that could carry it.
        if self._controller.writer.active:
            self._controller.membership.loads.record(self._controller.broker_id, self._controller.broker_epoch, report)

    def _sample(self, log: PartitionLog, before: _Sample | None, *, is_in_sync: bool) -> _Sample:
        """Measure a replica's size and update the moving average of its traffic."""
        sample = _Sample(self._now_ms, log.end_mark if is_in_sync else None, log.size, log.config.file_delete_delay_ms)
        if before is None or before.end is None or not is_in_sync:
            return sample
        elapsed_ms = self._now_ms - before.at_ms
        fade = math.exp(-elapsed_ms / self._live.current.balancer.traffic_window_ms)
        produced = log.bytes_since(before.end)
        return sample._replace(
            produced=fade * before.produced + produced, elapsed_ms=fade * before.elapsed_ms + elapsed_ms
        )

    def _note_deleted(self, logs: list[_Sample]) -> None:
        """Remember the sizes of deleted logs for as long as their files may still be on disk."""
        self._deleted = [deleted for deleted in self._deleted if deleted[0] > self._now_ms]
        self._deleted += [(self._now_ms + log.delete_delay_ms + DELETION_SLACK_MS, log.size) for log in logs]

    def _spaces(self) -> Iterator[tuple[int, int]]:
        """Yield the disk space figures of each available log directory."""
        for directory in self._directories.available:
            with contextlib.suppress(OSError):  # skip a failed disk; the next write will take it offline
                yield directory.space()
