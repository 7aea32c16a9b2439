"""AlterReplicaLogDirs v1-2: moves replicas to another log directory. v2: flexible.

For a topic that does not exist yet, the request chooses the directory in which the replica will be created.

The response means that a move has started; DescribeLogDirs shows its progress. A move to the current directory cancels
the move in progress. Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.log.file_names import FUTURE_SUFFIX, NAME_MAX, moving_directory
from moldau.core.protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDirPartitionResult,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopicResult,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(AlterReplicaLogDirsRequest)
def alter_replica_log_dirs(
    ctx: RequestContext, request: AlterReplicaLogDirsRequest, version: int
) -> AlterReplicaLogDirsResponse:
    places = ((asked.path, topic) for asked in request.dirs for topic in asked.topics)
    wanted = {(topic.name, index): path for path, topic in places for index in topic.partitions}
    return _answer({key: _alter(ctx, *key, path) for key, path in wanted.items()})


def answer_all(request: AlterReplicaLogDirsRequest, code: ErrorCode) -> AlterReplicaLogDirsResponse:
    """Build a response with the same error code for every partition."""
    topics = [topic for asked in request.dirs for topic in asked.topics]
    return _answer({(topic.name, index): code for topic in topics for index in topic.partitions})


def _answer(codes: dict[tuple[str, int], ErrorCode]) -> AlterReplicaLogDirsResponse:
    topics: dict[str, AlterReplicaLogDirTopicResult] = {}
    for (name, index), code in codes.items():
        topic = topics.setdefault(name, AlterReplicaLogDirTopicResult(name))
        topic.partitions.append(AlterReplicaLogDirPartitionResult(index, code))
    return AlterReplicaLogDirsResponse(results=list(topics.values()))


def _alter(ctx: RequestContext, topic: str, index: int, path: str) -> ErrorCode:
    """Start moving one replica to the directory at `path`. Return an error code, or NONE on success."""
    directories = ctx.replicas.directories
    target = next((directory for directory in directories.all if directory.path == path), None)
    if target is None:
        return ErrorCode.LOG_DIR_NOT_FOUND
    if target.offline:
        return ErrorCode.KAFKA_STORAGE_ERROR
    if target.cordoned:
        return ErrorCode.INVALID_REPLICA_ASSIGNMENT
    if len(moving_directory(topic, index, bytes(16), FUTURE_SUFFIX)) > NAME_MAX:
        return ErrorCode.INVALID_TOPIC_EXCEPTION
    partition = ctx.replicas.replica(topic, index)
    if partition is None:
        if topic not in ctx.image.topics_by_name:
            directories.prefer(topic, index, target)
        code = ctx.not_leader_error(topic, index)
        return ErrorCode.REPLICA_NOT_AVAILABLE if code == ErrorCode.NOT_LEADER_OR_FOLLOWER else code
    home = directories.directory_of(topic, index)
    if partition.log.offline or home is None or directories.moves is None:
        return ErrorCode.KAFKA_STORAGE_ERROR
    directories.moves.begin(partition.log, home, target)
    return ErrorCode.NONE
