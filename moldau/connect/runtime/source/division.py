"""Divides a connector's work among its tasks, and fences its previous tasks (KIP-618).

A new task fences only its own transactional id. After the work is divided again, an old task with another id could
still commit offsets for source partitions that now belong to a new task. All old tasks are therefore fenced before any
new task starts.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from contextlib import closing, suppress
from typing import NamedTuple

from moldau.client.admin.transactions import fence, transactions
from moldau.client.config import Connection
from moldau.client.diagnostics.permission_check import TRANSACTIONAL_ID, RequiredAcl, missing_permissions
from moldau.client.errors import NotFound, UnsupportedApi, suppress_codes
from moldau.client.producer.bulk_producer import BulkProducer
from moldau.connect.connector import SourceConnector, stop_unstarted
from moldau.connect.runtime.config import ConnectorConfig
from moldau.connect.runtime.source.source_task import TRANSACTION_TIMEOUT_MS, transactional_id
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import ErrorCode, KafkaError

logger = logging.getLogger("moldau.connect")


class Division(NamedTuple):
    """Each task's share of a connector's work, and how often the connector wants to divide the work again."""

    shares: list[dict[str, str]]
    interval_s: float | None = None


def divides(config: ConnectorConfig) -> bool:
    """Return whether the connector is a source that divides its work among tasks itself."""
    return issubclass(config.kind, SourceConnector) and config.kind.divide is not SourceConnector.divide


def divide(config: ConnectorConfig, worker: WorkerSettings, connection: Connection) -> Division:
    """Return each task's share of the connector's work. This may query the source, whose errors propagate."""
    if not divides(config):
        return Division([{} for _ in range(config.tasks)])
    tasks_max = _permitted_tasks(config, worker, connection)
    source = config.make_source()
    try:
        shares = list(source.divide(tasks_max))
    finally:
        stop_unstarted(source)
    if not 1 <= len(shares) <= tasks_max:
        raise ConnectorTaskFailed(f"{config.kind.__name__}.divide returned {len(shares)} shares, not 1 to {tasks_max}")
    for share in shares:
        if not isinstance(share, Mapping) or not all(isinstance(text, str) for text in (*share, *share.values())):
            raise ConnectorTaskFailed(f"{config.kind.__name__}.divide returned a share that does not map str to str")
    return Division([dict(share) for share in shares], source.divide_interval_s)


def _permitted_tasks(config: ConnectorConfig, worker: WorkerSettings, connection: Connection) -> int:
    """Return `tasks.max`, lowered to the number of tasks whose transactional ids the login may use."""
    tasks_max: int = config.common.tasks_max
    if tasks_max == 1 or worker.exactly_once != "enabled":
        return tasks_max
    ids = [transactional_id(worker, config.name, index) for index in range(1, tasks_max)]
    rights = [RequiredAcl("write", TRANSACTIONAL_ID, task_id) for task_id in ids]
    missing = missing_permissions(connection.with_settings(config.client), rights)
    if not missing:
        return tasks_max
    permitted = 1 + ids.index(missing[0].name)
    logger.warning("%s runs at most %d of %d tasks: more require %s", config.name, permitted, tasks_max, missing[0])
    return permitted


def fence_tasks(name: str, worker: WorkerSettings, connection: Connection, count: int) -> None:
    """Fence all current and former tasks of a source, and abort their open transactions.

    This is done only if exactly-once is enabled.

    The brokers are asked for the tasks' transactional ids, so this also works after a worker was killed and restarted
    with fewer tasks. Brokers before Kafka 3.0 cannot list ids, so the first `count` tasks are fenced instead. May raise
    Unreachable or KafkaError.
    """
    if worker.exactly_once != "enabled":
        return
    pattern = re.compile(re.escape(transactional_id(worker, name).removesuffix("0")) + r"\d+")
    try:
        listed = transactions(connection)
    except UnsupportedApi:
        for index in range(count):
            _take_id(connection, transactional_id(worker, name, index))
        return
    for transaction in listed:
        if pattern.fullmatch(transaction.transactional_id):
            with suppress(NotFound):  # the id has expired since it was listed
                fence(connection, transaction.transactional_id)


def _take_id(connection: Connection, name: str) -> None:
    """Fence the holder of a transactional id by opening a producer with that id."""
    producer = BulkProducer(connection, name, TRANSACTION_TIMEOUT_MS)
    # Ignore a denied id, because no task can have used it.
    with closing(producer), suppress_codes(KafkaError, ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED):
        producer.open()
