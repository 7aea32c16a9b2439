"""AssignReplicasToDirs, as another broker sends it."""

from __future__ import annotations

from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.messages.assign_replicas_to_dirs import (
    AssignReplicasToDirsRequest,
    PlacedDirectory,
    PlacedPartition,
    PlacedTopic,
)
from moldau.core.server.handlers.assign_replicas_to_dirs import assign_replicas_to_dirs
from tests.support.metadata.handler_context import answer, context, started


def test_a_replica_is_assigned_to_its_directory() -> None:
    node = started()
    answer(node, node.controller.create_topics([NewTopic("t", 1, 1)]))
    topic = node.controller.image.topics_by_name["t"].id
    home = node.identity.directory_ids[0]
    placed = [PlacedDirectory(home, [PlacedTopic(topic, [PlacedPartition(0)])])]
    request = AssignReplicasToDirsRequest(1, node.controller.broker_epoch, placed)
    told = answer(node, assign_replicas_to_dirs(context(node), request, 0))
    assert told.directories[0].topics[0].partitions[0].error_code == 0
    assert node.controller.image.topics_by_name["t"].partitions[0].directories == (home,)
