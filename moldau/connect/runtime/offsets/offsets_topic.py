"""Which topic stores a source's offsets.

Without `offset.storage.topic`, a worker that may use `connect-offsets` does so. One that may not uses `GROUP-offsets`,
so that a team needs no rights on a topic that other teams use.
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
    """Raises Unreachable, KafkaError, KafkaException."""
    own = f"{worker.group}-offsets"
    if worker.names_offsets_topic or own == SHARED_TOPIC or not TOPIC_NAME.fullmatch(own):
        return worker.offsets_topic
    if not has_identity(connection):
        return SHARED_TOPIC

    def may(operations: str, topic: str) -> bool:
        return not missing_permissions(connection, [RequiredAcl(operations, TOPIC, topic)])

    if not may("read,write,create", own):
        # If both are denied, the error should ask for rights on the team's own topic.
        return SHARED_TOPIC if may("read", SHARED_TOPIC) else own
    if may("read", SHARED_TOPIC) and stored_positions(connection, SHARED_TOPIC, connector):
        return SHARED_TOPIC
    if stored_positions(connection, own, connector):
        return own  # also if the rights have grown since
    if may("read,write", SHARED_TOPIC):
        return SHARED_TOPIC
    logger.warning(
        "%s starts without stored offsets, and stores them in %s: this worker may not use %s",
        connector,
        own,
        SHARED_TOPIC,
    )
    return own
