"""Error handling of sinks: a bad record fails the task, or is skipped with errors.tolerance=all.

Skipped records are counted, and copied unchanged to `errors.deadletterqueue.topic.name` if it is set. Kafka Connect's
headers give their origin and the error.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from functools import cached_property
from typing import Any, NamedTuple

from confluent_kafka import KafkaError, KafkaException, Message, Producer

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.headers import headers_of
from moldau.client.diagnostics.permission_check import TOPIC, RequiredAcl, require_permissions
from moldau.client.pipeline.model import RecordPosition
from moldau.client.producer.batch_limit import batch_settings
from moldau.connect.runtime.config import ConnectorConfig, SinkSettings
from moldau.connect.runtime.sink.dead_letter_origins import DeadLetterOrigins
from moldau.connect.runtime.tasks import ConnectorTaskFailed, WorkerTask
from moldau.serialization.copy_origin import OriginMarker
from moldau.worker.failures import caused_by, reported_error

logger = logging.getLogger("moldau.connect")

_REQUEST_TIMEOUT_S = 60.0


class FailureStage(Enum):
    """Where a record failed, in Kafka Connect's names."""

    KEY_CONVERTER = "key"
    VALUE_CONVERTER = "value"
    TRANSFORMATION = "transform"
    TASK_PUT = "put"


class Failure(NamedTuple):
    """Why a message is not written."""

    stage: FailureStage
    error: Exception
    why: str
    class_name: str | None = None  # the class of the transform that failed


@dataclass(repr=False)  # no repr, because the settings may contain secrets
class DeadLetterQueue:
    """The error handler and dead letter queue of one task."""

    config: ConnectorConfig
    settings: SinkSettings
    connection: Connection
    task: WorkerTask
    origins: OriginMarker
    _producer: Producer | None = None
    _rejected: list[KafkaError] = field(default_factory=list)

    def take(self, message: Message, failure: Failure) -> None:
        """Skip a bad record and send it to the dead letter topic, if there is one.

        Raise ConnectorTaskFailed instead if `errors.tolerance` is `none`.
        """
        redact = self.task.redactor.without_known  # the error may quote a secret that a transform has added
        failure = failure._replace(why=redact(failure.why))
        why = failure.why
        place = f"{message.topic()}-{message.partition()}, offset {message.offset()}"
        record = RecordPosition(message.topic() or "", message.partition() or 0, message.offset() or 0)
        if self.settings.tolerance == "none":
            # If the error ends with SQL for the user to copy and run, append no hint.
            hint = "" if why.endswith(";") else "; errors.tolerance=all skips such records"
            raise caused_by(ConnectorTaskFailed(f"{place}: {why}{hint}"), record)
        self.task.skipped += 1
        self.task.recent_errors.append(reported_error(why, record))
        if self.settings.log_errors:
            shown = f": {message.key()!r} {message.value()!r}" if self.settings.log_records else ""
            logger.error("%s: %s: %s%s", self.config.name, place, why, redact(shown))
        elif self.task.skipped == 1:
            # Leave out the reason, because it may quote the record. Reasons are logged only with errors.log.enable.
            logger.warning("%s skips %s; errors.log.enable=true logs the reason for each skip", self.config.name, place)
        if self.settings.dead_letters is not None:
            self._keep(self.settings.dead_letters, message, self._headers(message, failure))

    def declare_inputs(self, topics: Iterable[str]) -> None:
        """Keep the origins of the dead letter topic up to date. Call it regularly with the topics that are read."""
        if self.settings.dead_letters is not None:
            self._declaration.refresh(topics)

    @cached_property
    def _declaration(self) -> DeadLetterOrigins:
        writer = self.connection.with_settings(self.config.dead_letter_client)
        return DeadLetterOrigins(writer, self.config.name, self.settings.dead_letters or "")

    def flush(self) -> None:
        """Wait until the dead letters are stored, or raise KafkaException. Call this before committing offsets."""
        if self._producer is None:
            return
        left = self._producer.flush(_REQUEST_TIMEOUT_S)
        if self._rejected:
            raise KafkaException(self._rejected[0])
        if left:
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT, f"{left} records are not in the dead-letter topic"))

    def close(self) -> None:
        if self._producer is not None:
            self._producer.purge()
            with suppress(KafkaException):  # ignore a repeated fatal error, which was already reported
                self._producer.flush(1.0)

    def _keep(self, topic: str, message: Message, headers: list[tuple[str, Any]]) -> None:
        """Send a copy of a message to the dead letter topic, waiting while the producer's queue is full."""
        if self._producer is None:
            self._producer = self._open(topic)
        self._declaration.before_write(message.topic() or "")
        while True:
            try:
                self._producer.produce(topic, message.value(), message.key(), headers=headers)
                return
            except BufferError:
                self._producer.poll(0.1)

    def _open(self, topic: str) -> Producer:
        """Check permissions, create the dead letter topic if it is missing, and return a producer for it."""
        writer = self.connection.with_settings(self.config.dead_letter_client)
        admin = self.connection.with_settings(self.config.admin_client)
        # If the producer and the admin client have their own settings, they may log in as different users. The producer
        # then needs no permission to create the topic.
        has_own_clients = self.config.dead_letter_client or self.config.admin_client
        require_permissions(writer, [RequiredAcl("write" if has_own_clients else "write,create", TOPIC, topic)])
        cluster = Admin(admin)
        if not cluster.has_topic(topic):
            cluster.create_unless_exists(
                topic, partitions=1, replication_factor=self.settings.dead_replicas, configs={}
            )
        settings = {
            "partitioner": "murmur2_random",
            "enable.idempotence": True,
            "message.max.bytes": 1_000_000_000,  # any record that was consumed must fit
            "on_delivery": self._delivered,
            **batch_settings(cluster, [topic]),
        }
        return writer.producer(settings)

    def _delivered(self, error: KafkaError | None, _message: object) -> None:
        if error is not None:
            self._rejected.append(error)

    def _headers(self, message: Message, failure: Failure) -> list[tuple[str, Any]]:
        """Return the headers of a dead letter: the message's own, plus headers about the error and the origin."""
        headers: list[tuple[str, Any]] = list(headers_of(message))
        if self.settings.dead_headers:
            context = {
                "topic": message.topic(),
                "partition": message.partition(),
                "offset": message.offset(),
                "connector.name": self.config.name,
                "task.id": self.task.name.rpartition("-")[2],
                "stage": failure.stage.name,
                "class.name": failure.class_name or self.config.given["connector.class"],
                "exception.class.name": type(failure.error).__qualname__,
                "exception.message": failure.why,
            }
            headers += [(f"__connect.errors.{name}", str(value).encode()) for name, value in context.items()]
        return headers + self.origins.added_headers(message.topic() or "", message.key(), message.value(), headers)
