"""Holds what the components of a cluster worker share: the config topic, the status topic and the group."""

from __future__ import annotations

import logging
import threading

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.diagnostics.permission_check import GROUP, TOPIC, TRANSACTIONAL_ID, RequiredAcl, require_permissions
from moldau.connect.cluster.config_state import ConfigState
from moldau.connect.cluster.config_store import ConfigStore, writer_id
from moldau.connect.cluster.membership import Membership
from moldau.connect.cluster.status_state import Status, StatusDetails, StatusState
from moldau.connect.cluster.topic_log import TopicLog, ensure_topic
from moldau.connect.runtime.origin_writer import declare_bookkeeping
from moldau.connect.runtime.tasks import TaskState
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.connect")

FIRST_READ_S = 120.0  # the timeout for reading a topic from its start
_TRACE_MAX = 16_000  # characters; the end of a trace is kept, because it names the error
# Moldau always writes group generation 0, and identifies a status by its writer. A higher generation would hide
# failures after a switch to Kafka Connect, which does not replace a status that has a higher generation than its own.
_GENERATION = 0


class ClusterContext:
    """A worker's access to the cluster's topics and group. The event `changed` is set when any of them changes."""

    def __init__(self, settings: WorkerSettings, connection: Connection, worker_id: str) -> None:
        self.settings = settings
        self.connection = connection
        self.worker_id = worker_id
        self.changed = threading.Event()
        notify = self.changed.set
        self.configs = TopicLog(connection, settings.config_topic, ConfigState, notify, self._report_lost_configs)
        self.statuses = TopicLog(connection, settings.status_topic, StatusState, notify, self._ensure_status_topic)
        self.membership = Membership(connection, settings, worker_id, notify, lambda: self.configs.state.group)
        self.store = ConfigStore(connection, settings.group, self.configs, self.membership)

    def prepare(self) -> None:
        """Check the worker's permissions, and create the config and status topics if they are missing.

        Raise ConfigError, KafkaException or Unreachable on failure.
        """
        settings = self.settings
        cluster = Admin(self.connection)
        operations = "read,write,create,describe-configs"
        require_permissions(
            self.connection,
            [
                RequiredAcl(operations, TOPIC, settings.config_topic),
                RequiredAcl(operations, TOPIC, settings.status_topic),
                RequiredAcl("read", GROUP, settings.group),
                RequiredAcl("write", TRANSACTIONAL_ID, writer_id(settings.group)),
            ],
        )
        partitions = ensure_topic(cluster, "config.storage.topic", settings.config_topic, 1, settings.config_replicas)
        if partitions != 1:
            raise ConfigError(
                f"config.storage.topic: topic {settings.config_topic} has {partitions} partitions, but its records "
                "must stay in order: choose a topic with one partition, or a new topic"
            )
        self._ensure_status_topic()

    def _ensure_status_topic(self) -> None:
        """Create the status topic if it is missing. The workers then write their statuses again."""
        settings = self.settings
        cluster = Admin(self.connection)
        ensure_topic(
            cluster, "status.storage.topic", settings.status_topic, settings.status_partitions, settings.status_replicas
        )
        declare_bookkeeping(self.connection, settings.status_topic)

    @property
    def config_topic_problem(self) -> str:
        return self._lost_configs() if self.configs.is_missing else ""

    def _lost_configs(self) -> str:
        return (
            f"topic {self.configs.name} was deleted, so the cluster's connectors are lost. Running tasks continue "
            "until the next worker starts and recreates the topic. After that, create the connectors again; they "
            "continue from their offsets"
        )

    def _report_lost_configs(self) -> None:
        if not self.configs.is_missing:
            logger.error("%s. They were: %s", self._lost_configs(), ", ".join(self.configs.state.connectors) or "none")

    def status(self, state: TaskState, trace: str, details: StatusDetails) -> Status:
        """Return a status that names this worker and has the end of `trace`."""
        text = trace[-_TRACE_MAX:].encode(errors="replace").decode()
        return Status(state, text or None, self.worker_id, _GENERATION, None, details)

    def has_old_tasks(self, name: str, commit_offset: int) -> bool:
        """Return whether a live worker still runs one of the connector's tasks with an outdated config.

        A config is outdated if it precedes `commit_offset` in the config topic.
        """
        return any(
            task.connector == name and status.is_held(self.membership.members) and status.moldau.offset < commit_offset
            for task, status in self.statuses.state.tasks()
        )
