"""Appends audit lines to the first partition of the audit topic, on this node or at the partition's leader."""

from __future__ import annotations

from collections.abc import Callable

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.batch import Record, build_batch
from moldau.core.replication.leader_produce import produce_at_leader
from moldau.core.server.dispatch.services import BrokerServices
from moldau.security.audit.config import ALL, AuditConfig
from moldau.security.audit.events import CONTENT_TYPE

PURPOSE = "audit"  # names the connections to other brokers that this module uses
TOO_LARGE = frozenset({ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE})
HEADERS = (("content-type", CONTENT_TYPE.encode()),)


class AuditTopic:
    """Creates the audit topic and writes to it."""

    def __init__(self, config: AuditConfig, services: BrokerServices) -> None:
        self._config = config
        self._services = services

    def append(self, lines: list[bytes], then: Callable[[int | KafkaError], None]) -> None:
        """Append the first lines as one batch that fits the topic's size limit.

        `then` is called with their count once they are committed, or with the error.
        """

        def finish(code: int, message: str | None = None) -> None:
            if code in TOO_LARGE and len(lines) > 1:  # for a single event, the operator must raise the limit
                self.append(lines[: len(lines) // 2], then)
            else:
                then(KafkaError(ErrorCode(code), message) if code else len(lines))

        services = self._services
        topic = services.controller.image.topics_by_name.get(self._config.topic)
        if topic is None:
            self._create()
            finish(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "it has not been created")
            return
        now_ms = services.clock.wall_ms()
        batch = build_batch([Record(at, now_ms, None, line, HEADERS) for at, line in enumerate(lines)])
        partition = services.replicas.get(topic.name, 0)
        if partition is not None:
            try:
                partition.append(batch)
            except KafkaError as error:
                finish(error.code, error.message)
            else:
                partition.when_committed(partition.end_offset, finish)
        elif topic.partitions[0].leader == services.config.node_id:
            finish(ErrorCode.LEADER_NOT_AVAILABLE)
        else:
            produce_at_leader(services.replicas.peers, PURPOSE, topic, index=0, batch=batch, finish=finish)

    def _create(self) -> None:
        """Start creating the topic. A log of accesses is limited by size as the files are, and not to seven days."""
        config = self._config
        retention = [("retention.ms", "-1"), ("retention.bytes", str(config.bytes_max))]
        wanted = NewTopic(config.topic, configs=retention if config.authorization == ALL else ())
        self._services.controller.create_for_broker([wanted])
