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
from moldau.core.config.broker_config import BROKER
from moldau.core.server.audit.access_events import AccessEvents
from moldau.core.server.audit.audit_topic import AuditTopic
from moldau.core.server.audit.move_events import move_event
from moldau.core.server.audit.request_events import install_audit
from moldau.security.audit.config import ALL
from moldau.security.audit.event_queue import AuditEventQueue
from moldau.security.audit.events import AuditEventFactory, AuditEventType
from moldau.security.audit.files import AuditFiles
from moldau.security.audit.journal import AuditFileEnd, AuditJournal, AuditWrite

if TYPE_CHECKING:
    from moldau.core.server.dispatch.api_registry import DispatchTable
    from moldau.core.server.dispatch.services import BrokerServices
    from moldau.core.server.environment import NodeEnvironment

log = logging.getLogger("moldau.audit")

BATCH_EVENTS_MAX = 500
LINGER_MS = 50  # events within this time form one batch
RETRY_MS = 1000
REASON_MAX = 1000  # characters
QUICK_RETRIES = 40  # the topic is probably being created, or is changing its leader
CLOSING_RETRIES = 5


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
        self._topic = AuditTopic(config, services) if config.topic else None
        self._topic_failures = 0  # failed appends in a row
        self._has_failed = False  # the batch in flight has failed, and the error has been logged
        logs_accesses = config.authorization == ALL and BROKER in services.config.process_roles
        self.accesses = AccessEvents(config, self.trail, services) if logs_accesses else None
        self._closing: Pending[bool] | None = None

    def tick(self, now_ms: int) -> None:
        self.trail.tick(now_ms)
        if self.accesses is not None:
            self.accesses.tick()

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
        if self._topic is None or not lines:
            self._done(events)
            return

        def appended(outcome: int | KafkaError) -> None:
            if isinstance(outcome, KafkaError):
                self._topic_failed(outcome, lambda: self._publish(events, lines))
            else:
                self._topic_failures = 0
                self._publish(events, lines[outcome:])

        self._topic.append(lines, appended)

    def _topic_failed(self, error: KafkaError, again: Callable[[], None]) -> None:
        """Schedule `again` after a failed append to the topic. During a shutdown, soon continue without the topic."""
        why = f"topic {self._config.topic}: {error.message or error.code.name}"
        node = self._services.config
        is_alone = len(node.quorum_voters) <= 1 and set(self._services.controller.image.brokers) == {node.node_id}
        may_pass = not is_alone or error.code in (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.LEADER_NOT_AVAILABLE)
        self._topic_failures += 1
        if self._closing is not None and self._topic_failures > (QUICK_RETRIES if is_alone else CLOSING_RETRIES):
            log.warning("the last audit events are missing from the %s", why)
            self._topic = None
            again()
        elif self._closing is not None or (may_pass and self._topic_failures < QUICK_RETRIES):
            self._env.later(LINGER_MS, again)
        else:
            # In a cluster, the topic can only recover if the nodes can still log in to each other.
            self._failed(why, again, blocks_logins=is_alone)

    def _done(self, events: list[bytes]) -> None:
        """Remove the written events from the queue and start the next batch."""
        if self._has_failed:
            log.info("the audit log can be written again")
        self._has_failed = self.trail.failing = False
        self.trail.written(events)
        self._write_next()

    def _failed(self, why: str, again: Callable[[], None], *, blocks_logins: bool = True) -> None:
        """Report a failed write and schedule `again`. `blocks_logins` applies to `moldau.audit.when.full=refuse`."""
        if not self._has_failed:
            log.error("the audit log cannot be written: %s", why)
        self._has_failed = True
        self.trail.failing = blocks_logins
        self._env.later(RETRY_MS, again)


def create_auditor(env: NodeEnvironment, services: BrokerServices, table: DispatchTable, run: str) -> Auditor | None:
    """Create the auditor and connect it to the handlers. Return None if the audit log is disabled."""
    if not env.configs.audit.enabled:
        return None
    maker = AuditEventFactory(services.controller.image.cluster_id, services.config.node_id, run)
    auditor = Auditor(env, services, maker)
    services.audit = auditor.trail
    if auditor.accesses is not None:
        services.audit_access = auditor.accesses.permitted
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
