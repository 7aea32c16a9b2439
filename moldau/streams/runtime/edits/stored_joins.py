"""Keeps a SQL query's join order if its state was stored by Moldau 0.4, which never reordered joins."""

from __future__ import annotations

import logging

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.errors import Unreachable
from moldau.core.base.errors import KafkaError
from moldau.streams.dsl.plan import REORDER_ADVICE, ExecutionPlan
from moldau.streams.editing.fingerprints import query_fingerprint
from moldau.streams.editing.manifest import Manifest
from moldau.streams.runtime.config import split_settings
from moldau.streams.runtime.edits.manifest_topic import ManifestTopic
from moldau.worker.shutdown import ShutdownFlag

logger = logging.getLogger("moldau.streams")

_RETRY_S = 2.0


def with_stored_joins(
    plan: ExecutionPlan, connection: Connection, stopping: ShutdownFlag | None = None, *, rebuilds_all: bool = False
) -> ExecutionPlan:
    """Return the plan to run, with the join order that `moldau.sql.join.order` or else the stored state requires.

    With `stopping`, wait for an unavailable cluster until a stop is requested.
    """
    options, connection = split_settings(connection)
    if not plan.reordered_queries or options.join_order == "linked":
        return plan
    if options.join_order == "written":
        return plan.with_written_order(list(plan.reordered_queries))
    while not (stopping and stopping.is_requested):
        try:
            manifest = ManifestTopic(plan.app, connection, Admin(connection)).read()
        except (KafkaException, KafkaError, Unreachable) as error:
            if stopping is None:
                raise
            logger.warning("%s; trying again in %.1f s", error, _RETRY_S)
            stopping.wait(_RETRY_S)
            continue
        return plan if manifest is None else with_joins_of(manifest, plan, rebuilds_all=rebuilds_all)
    return plan


def with_joins_of(manifest: Manifest, plan: ExecutionPlan, *, rebuilds_all: bool) -> ExecutionPlan:
    """Return a plan in which each query that has run in the order of FROM keeps its state and its record key.

    Such a query is reordered only if its state is replaced anyway, and if both orders give the same key.
    """
    stored = {stage.query for stage in manifest.stages.values()}
    unedited = {name for name, texts in plan.reordered_queries.items() if query_fingerprint(texts) in stored}
    candidates = [name for name in plan.reordered_queries if name in unedited or name in manifest.written_order]
    if not candidates:
        return plan
    reordered_keys = plan.query_keys
    plan = plan.with_written_order(candidates)
    kept = []
    for name in candidates:
        if plan.query_keys[name] != reordered_keys[name]:
            logger.warning("%s keeps a cross product, to keep its record key. To change both, %s", name, REORDER_ADVICE)
            kept.append(name)
        elif name in unedited and not rebuilds_all:
            logger.warning("%s keeps a cross product, to continue with its state: --rebuild-all removes it", name)
            kept.append(name)
    return plan if kept == candidates else plan.with_written_order(kept)
