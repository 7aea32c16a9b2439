"""Writes the audit log of a running broker.

    event queue (`trail`) --> journal (hash chain) --> files, in their own thread --> audit topic

Events leave the queue only after the last step. One batch is in flight at a time. A failed write is retried in order,
while new events accumulate in the queue.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from moldau.core.base.errors import ErrorCode, KafkaError, StorageError
from moldau.core.base.pending import Pending
from moldau.core.protocol.batch import Record, build_batch
from moldau.core.replication.partition import Partition
from moldau.core.server.audit.move_events import move_event
from moldau.core.server.audit.request_events import install_audit
from moldau.security.audit.event_queue import AuditEventQueue
from moldau.security.audit.events import CONTENT_TYPE, AuditEventFactory, AuditEventType
from moldau.security.audit.files import AuditFiles
from moldau.security.audit.journal import AuditFileEnd, AuditJournal, AuditWrite

if TYPE_CHECKING:
    from moldau.core.server.dispatch.api_registry import DispatchTable
    from moldau.core.server.dispatch.services import BrokerServices
    from moldau.core.server.node.environment import NodeEnvironment

log = logging.getLogger("moldau.audit")

BATCH_EVENTS_MAX = 500
LINGER_MS = 50  # events within this time form one batch
RETRY_MS = 1000
REASON_MAX = 1000  # characters
TOPIC_LOOKUPS_MAX = 40
TOO_LARGE = frozenset({ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE})
HEADERS = (("content-type", CONTENT_TYPE.encode()),)


class Auditor:
    """Writes queued audit events to the audit files and the audit topic.

    The constructor raises StorageError if the audit directory cannot be used.
    """

    def __init__(self, env: NodeEnvironment, services: BrokerServices, maker: AuditEventFactory) -> None:
        """Set up the audit log's event queue and files. Raise StorageError if the directory cannot be used."""
        config = self._config = env.configs.audit
        self._env = env
        self._services = services
        self._worker = env.worker("audit")
        self._files = AuditFiles(env.files, config.directory, config.bytes_max) if config.directory else None
        try:
            before = AuditFileEnd() if self._files is None else self._files.end()
        except OSError as error:
            raise StorageError(
                f"{config.directory}: cannot write the audit log there: {error.strerror or error}"
            ) from error
        self._journal = AuditJournal(
            before,
            config.file_bytes_max,
            lambda fields: maker.event(AuditEventType.OPENED, env.clock.wall_ms(), fields),
        )
        self.trail = AuditEventQueue(config, maker, env.clock, self._wake)
        self._busy = False  # a batch is in flight or scheduled
        self._looked = 0  # failed lookups of the topic
        self._closing: Pending[bool] | None = None

    def tick(self, now_ms: int) -> None:
        self.trail.tick(now_ms)

    def close(self) -> Pending[bool]:
        """Queue the final event, and return a Pending that completes when all events are written."""
        closing: Pending[bool] = Pending()
        self._closing = closing
        self.trail.closed()
        return closing

    def _wake(self) -> None:
        """Schedule a write, unless one is already scheduled or running."""
        if not self._busy:
            self._busy = True
            self._env.later(0 if self._closing is not None else LINGER_MS, self._write_next)

    def _write_next(self) -> None:
        """Write the next batch, or go idle if there is none."""
        events = self.trail.take(BATCH_EVENTS_MAX)
        if events:
            self._write(events, self._journal.write(events))
            return
        self._busy = False
        if self._closing is not None:
            log.info("the audit log ends with line %d, hash %s", self._journal.sequence, self._journal.chain)
            if self._files is not None:
                self._files.close()
            self._closing.complete(True)

    def _write(self, events: list[bytes], writes: list[AuditWrite]) -> None:
        """Write a batch to the audit files in the worker thread, and then to the audit topic."""
        files = self._files
        lines = [line[:-1] for write in writes for line in write.lines]
        if files is None:
            self._publish(events, lines)
            return

        def written(_: object, error: BaseException | None) -> None:
            if error is None:
                self._publish(events, lines)
            else:
                self._failed(str(error), lambda: self._write(events, writes))

        self._worker.submit(lambda: files.write(writes), written)

    def _publish(self, events: list[bytes], lines: list[bytes]) -> None:
        """Append the lines to the audit topic, and finish the batch once they are committed."""
        if not self._config.topic:
            self._done(events)
            return

        def again() -> None:
            self._publish(events, lines)

        partition = self._services.replicas.get(self._config.topic, 0)
        if partition is None:
            self._services.controller.ensure_topics([self._config.topic])
            self._looked += 1
            if self._looked < TOPIC_LOOKUPS_MAX:  # the topic is probably still being created, so look again soon
                self._env.later(LINGER_MS, again)
            else:
                self._failed(f"topic {self._config.topic} has no partition on this broker", again)
            return
        self._looked = 0
        try:
            while lines:
                lines = lines[_append(partition, lines, self._env.clock.wall_ms()) :]
        except KafkaError as error:
            self._failed(error.message or error.code.name, again)
            return
        partition.when_committed(
            partition.end_offset,
            lambda code: self._done(events) if code is ErrorCode.NONE else self._failed(ErrorCode(code).name, again),
        )

    def _done(self, events: list[bytes]) -> None:
        """Remove the written events from the queue and start the next batch."""
        if self.trail.failing:
            log.info("the audit log can be written again")
        self.trail.failing = False
        self.trail.written(events)
        self._write_next()

    def _failed(self, why: str, again: Callable[[], None]) -> None:
        """Mark the audit log as failing and schedule `again` as a retry."""
        if not self.trail.failing:
            log.error("the audit log cannot be written: %s", why)
        self.trail.failing = True
        self._env.later(RETRY_MS, again)


def _append(partition: Partition, lines: list[bytes], now_ms: int) -> int:
    """Append the first lines as one batch that fits the topic's size limit, and return their count.

    Raise KafkaError if the partition rejects the batch.
    """
    count = len(lines)
    while True:
        batch = build_batch([Record(at, now_ms, None, line, HEADERS) for at, line in enumerate(lines[:count])])
        try:
            partition.append(batch)
        except KafkaError as error:
            if error.code not in TOO_LARGE or count == 1:
                raise  # if a single event is too large, the operator must raise the topic's size limit
            count //= 2
        else:
            return count


def create_auditor(env: NodeEnvironment, services: BrokerServices, table: DispatchTable, run: str) -> Auditor | None:
    """Create the auditor and connect it to the handlers. Return None if the audit log is disabled."""
    if not env.configs.audit.enabled:
        return None
    maker = AuditEventFactory(services.controller.image.cluster_id, services.config.node_id, run)
    auditor = Auditor(env, services, maker)
    services.audit = auditor.trail
    if services.tenant_limits is not None:
        services.tenant_limits.on_logged = lambda reached, count: auditor.trail.limit_reached(
            {
                "tenant": reached.tenant,
                "limit": reached.setting,
                "value": reached.value,
                "rejections": count,
                "reason": reached.message[:REASON_MAX],
            }
        )
    services.balancer.moves.on_event = lambda event, place, move: auditor.trail.moved(
        move_event(event, place, move, services.controller.image.tenants)
    )
    install_audit(table, auditor.trail, env.configs.audit)
    return auditor
