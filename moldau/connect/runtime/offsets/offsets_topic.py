"""Chooses the topic that stores a source's offsets.

The default for `offset.storage.topic` is `connect-offsets`. A worker without access to that topic uses `GROUP-offsets`.
A team therefore needs no permissions on a topic that other teams use.
"""

from __future__ import annotations

import logging

from moldau.client.config import Connection
from moldau.client.diagnostics.permission_check import TOPIC, RequiredAcl, has_identity, missing_permissions
from moldau.connect.records import TOPIC_NAME
from moldau.connect.runtime.offsets.offset_store import stored_positions
from moldau.connect.runtime.worker_settings import WorkerSettings

logger = logging.getLogger("moldau.connect")

SHARED_TOPIC = "connect-offsets"


def offsets_topic(connection: Connection, worker: WorkerSettings, connector: str) -> str:
    """Return the topic for a source's offsets, based on the worker's permissions and on where offsets exist.

    May raise Unreachable, KafkaError or KafkaException.
    """
    group_topic = f"{worker.group}-offsets"
    if worker.names_offsets_topic or group_topic == SHARED_TOPIC or not TOPIC_NAME.fullmatch(group_topic):
        return worker.offsets_topic
    if not has_identity(connection):
        return SHARED_TOPIC

    def may(operations: str, topic: str) -> bool:
        return not missing_permissions(connection, [RequiredAcl(operations, TOPIC, topic)])

    if not may("read,write,create", group_topic):
        # If both topics are denied, choose the group's topic, so that the later error asks for rights on that topic.
        return SHARED_TOPIC if may("read", SHARED_TOPIC) else group_topic
    if may("read", SHARED_TOPIC) and stored_positions(connection, SHARED_TOPIC, connector):
        return SHARED_TOPIC
    if stored_positions(connection, group_topic, connector):
        return group_topic  # Stay with the stored offsets, even if the worker may now use the shared topic.
    if may("read,write", SHARED_TOPIC):
        return SHARED_TOPIC
    logger.warning(
        "%s starts without stored offsets. New offsets go to %s, because this worker may not use %s",
        connector,
        group_topic,
        SHARED_TOPIC,
    )
    return group_topic
