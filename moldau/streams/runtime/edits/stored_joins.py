"""Keeps a SQL query's join order if its state was stored by Moldau 0.4, which never reordered joins."""

from __future__ import annotations

import logging

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.errors import Unreachable
from moldau.core.base.errors import KafkaError
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.editing.fingerprints import query_fingerprint
from moldau.streams.runtime.config import split_settings
from moldau.streams.runtime.edits.manifest_topic import ManifestTopic
from moldau.worker.shutdown import ShutdownFlag

logger = logging.getLogger("moldau.streams")

_RETRY_S = 2.0


def with_stored_joins(
    plan: ExecutionPlan, connection: Connection, stopping: ShutdownFlag | None = None
) -> ExecutionPlan:
    """Return the plan to run, with a join order that fits the stored state.

    The planner may reorder a SQL query's joins. But if the query already has state for the order written in FROM, it
    keeps that order.

    With `stopping`, wait for an unavailable cluster until a stop is requested.
    """
    connection = split_settings(connection)[1]
    while plan.reordered_queries and not (stopping and stopping.is_requested):
        try:
            manifest = ManifestTopic(plan.app, connection, Admin(connection)).read()
        except (KafkaException, KafkaError, Unreachable) as error:
            if stopping is None:
                raise
            logger.warning("%s; trying again in %.1f s", error, _RETRY_S)
            stopping.wait(_RETRY_S)
            continue
        stored = {stage.query for stage in manifest.stages.values()} if manifest else set()
        kept = [name for name, texts in plan.reordered_queries.items() if query_fingerprint(texts) in stored]
        for name in kept:
            logger.warning("%s keeps a cross product, to continue with its state: --rebuild-all removes it", name)
        return plan.with_written_order(kept) if kept else plan
    return plan
