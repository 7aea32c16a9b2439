"""DescribeLogDirs v1-5: log directories and their replicas. v3: top-level error. v4: disk space. v5: cordoning.

Null topics mean all. Partitions without a replica here are omitted, as in Kafka, and so is the metadata log.
Deviations: a tagged field has the traffic of each replica.
"""

from __future__ import annotations

import logging

from moldau.core.base.errors import ErrorCode
from moldau.core.log.log_dirs.log_directory import LogDirectory
from moldau.core.metadata.topics.topic_names import CLUSTER_METADATA
from moldau.core.protocol.messages.describe_log_dirs import (
    DescribeLogDirsPartition,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
    DescribeLogDirsTopic,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext

log = logging.getLogger("moldau.server")

SPACE_SINCE = 4

Wanted = dict[str, set[int]] | None  # partitions by topic; None: all


@handles(DescribeLogDirsRequest)
def describe_log_dirs(ctx: RequestContext, request: DescribeLogDirsRequest, version: int) -> DescribeLogDirsResponse:
    wanted: Wanted = None
    if request.topics is not None:
        wanted = {}
        for topic in request.topics:
            if topic.topic in ctx.replicas.by_name:  # this broker has no replicas of the others
                wanted.setdefault(topic.topic, set()).update(topic.partitions)
    results = [_directory(ctx, directory, wanted, version) for directory in ctx.replicas.directories.all]
    return DescribeLogDirsResponse(results=results)


def _directory(ctx: RequestContext, directory: LogDirectory, wanted: Wanted, version: int) -> DescribeLogDirsResult:
    moves, load = ctx.replicas.directories.moves, ctx.services.load
    if directory.offline:
        return DescribeLogDirsResult(ErrorCode.KAFKA_STORAGE_ERROR, directory.path)
    topics: dict[str, DescribeLogDirsTopic] = {}
    for (name, index), partition_log in sorted(directory.logs.items()):
        if name == CLUSTER_METADATA or (wanted is not None and index not in wanted.get(name, ())):
            continue
        topic = topics.setdefault(name, DescribeLogDirsTopic(name))
        topic.partitions.append(
            DescribeLogDirsPartition(index, partition_log.size, traffic=load.traffic_of(partition_log))
        )
    for move in moves.to(directory) if moves is not None else ():
        name, index = move.key
        if wanted is None or index in wanted.get(name, ()):
            topic = topics.setdefault(name, DescribeLogDirsTopic(name))
            topic.partitions.append(DescribeLogDirsPartition(index, move.size, move.lag, is_future_key=True))
    result = DescribeLogDirsResult(ErrorCode.NONE, directory.path, list(topics.values()))
    result.is_cordoned = directory.cordoned
    if version >= SPACE_SINCE:
        try:
            result.total_bytes, result.usable_bytes = directory.space()
        except OSError as error:
            log.warning("cannot determine the disk space of %s: %s", directory.path, error)
    return result
