"""Divides a connector's work among its tasks, and fences the tasks of earlier divisions (KIP-618).

A new task fences only its own transactional id. After a new division its source partitions may have been another
task's, which could still commit them, so all earlier tasks are fenced before any new one starts.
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
from moldau.client.errors import NotFound, UnsupportedApi
from moldau.client.producer.bulk_producer import BulkProducer
from moldau.connect.connector import SourceConnector, stop_unstarted
from moldau.connect.runtime.config import ConnectorConfig
from moldau.connect.runtime.source.source_task import TRANSACTION_TIMEOUT_MS, transactional_id
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import ErrorCode, KafkaError

logger = logging.getLogger("moldau.connect")


class Division(NamedTuple):
    """One share per task, and how often the connector wants to divide again."""

    shares: list[dict[str, str]]
    interval_s: float | None = None


def divides(config: ConnectorConfig) -> bool:
    """Whether the connector decides how many tasks it has."""
    return issubclass(config.kind, SourceConnector) and config.kind.divide is not SourceConnector.divide


def divide(config: ConnectorConfig, worker: WorkerSettings, connection: Connection) -> Division:
    """May query the source, and raises what the connector raises."""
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
        if not isinstance(share, Mapping) or not all(isinstance(each, str) for each in (*share, *share.values())):
            raise ConnectorTaskFailed(f"{config.kind.__name__}.divide returned a share that does not map str to str")
    return Division([dict(share) for share in shares], source.divide_interval_s)


def _permitted_tasks(config: ConnectorConfig, worker: WorkerSettings, connection: Connection) -> int:
    """tasks.max is an upper bound, so a login that may use only the first transactional ids gets fewer tasks."""
    tasks_max: int = config.common.tasks_max
    if tasks_max == 1 or worker.exactly_once != "enabled":
        return tasks_max
    ids = [transactional_id(worker, config.name, index) for index in range(1, tasks_max)]
    rights = [RequiredAcl("write", TRANSACTIONAL_ID, each) for each in ids]
    missing = missing_permissions(connection.with_settings(config.client), rights)
    if not missing:
        return tasks_max
    permitted = 1 + ids.index(missing[0].name)
    logger.warning("%s runs at most %d of %d tasks: more require %s", config.name, permitted, tasks_max, missing[0])
    return permitted


def fence_tasks(name: str, worker: WorkerSettings, connection: Connection, count: int) -> None:
    """Fence every task that a source ever had, and abort their open transactions. Raises Unreachable, KafkaError.

    The brokers know their ids, so this also works for a worker that was killed and restarted with fewer tasks.
    Brokers before Kafka 3.0 cannot list them: there the first `count` tasks are fenced.
    """
    if worker.exactly_once != "enabled":
        return
    own = re.compile(re.escape(transactional_id(worker, name).removesuffix("0")) + r"\d+")
    try:
        listed = transactions(connection)
    except UnsupportedApi:
        for index in range(count):
            _take_id(connection, transactional_id(worker, name, index))
        return
    for each in listed:
        if own.fullmatch(each.transactional_id):
            with suppress(NotFound):  # it has just expired
                fence(connection, each.transactional_id)


def _take_id(connection: Connection, name: str) -> None:
    with closing(BulkProducer(connection, name, TRANSACTION_TIMEOUT_MS)) as producer:
        try:
            producer.open()
        except KafkaError as error:
            if error.code != ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED:  # then no task has used it
                raise
