"""AlterReplicaLogDirs on the wire: what is refused; how partitions move is tests/interop/storage/test_log_dirs.py's."""

from __future__ import annotations

import pytest

from moldau.core.protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopic,
)
from moldau.core.protocol.messages.describe_log_dirs import DescribeLogDirsRequest, DescribeLogDirsResponse
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_topic


def alter(wire: Wire, path: str, *topics: tuple[str, list[int]], version: int = 2) -> list[tuple[str, int, int]]:
    asked = [AlterReplicaLogDir(path, [AlterReplicaLogDirTopic(*topic) for topic in topics])]
    answer = wire.call(AlterReplicaLogDirsRequest(asked), AlterReplicaLogDirsResponse, version)
    return [
        (topic.topic_name, part.partition_index, part.error_code)
        for topic in answer.results
        for part in topic.partitions
    ]


@pytest.mark.parametrize("version", [1, 2])
def test_the_current_directory_is_accepted_and_unknown_targets_are_rejected(wire: Wire, version: int) -> None:
    topic = new_topic(wire, 2).name
    (home,) = wire.call(DescribeLogDirsRequest(None), DescribeLogDirsResponse, 4).results
    assert alter(wire, home.log_dir, (topic, [0, 1, 7]), ("absent", [0]), version=version) == [
        (topic, 0, 0),
        (topic, 1, 0),
        (topic, 7, 3),
        ("absent", 0, 3),
    ]
    assert alter(wire, "/nowhere", (topic, [0]), version=version) == [(topic, 0, 57)]
    assert alter(wire, home.log_dir, ("t" * 230, [0]), version=version) == [("t" * 230, 0, 17)]
