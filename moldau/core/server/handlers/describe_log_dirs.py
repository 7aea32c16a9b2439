"""DescribeLogDirs v1-5: lists the log directories and their replicas.

v3: top-level error. v4: disk space. v5: cordoning.

A null topic list means all topics. As in Kafka, the response omits the metadata log and partitions without a replica on
this broker.

Deviations: tagged fields add each replica's traffic, and the sizes and errors of tiered storage. A replica's size
counts only its local segments.
"""

from __future__ import annotations

import logging

from moldau.core.base.errors import ErrorCode
from moldau.core.log.log_dirs.log_directory import LogDirectory
from moldau.core.log.partition_log import PartitionLog
from moldau.core.metadata.topics.topic_names import CLUSTER_METADATA
from moldau.core.protocol.messages.describe_log_dirs import (
    REMOTE_PURGE,
    REMOTE_READ,
    REMOTE_UPLOAD,
    DescribeLogDirsPartition,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
    DescribeLogDirsTopic,
    RemoteStorageError,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.services.tiering.status import read_problem

log = logging.getLogger("moldau.server")

SPACE_SINCE = 4
ERROR_BYTES_MAX = 4000  # error texts are truncated, because an object store may return a whole web page
# Tenants get this text instead of the real errors, which can contain paths and tokens.
FOR_TENANTS = "remote storage has a problem: tell the cluster's operator"

Wanted = dict[str, set[int]] | None  # partitions by topic; None: all


@handles(DescribeLogDirsRequest)
def describe_log_dirs(ctx: RequestContext, request: DescribeLogDirsRequest, version: int) -> DescribeLogDirsResponse:
    wanted: Wanted = None
    if request.topics is not None:
        wanted = {}
        for topic in request.topics:
            if topic.topic in ctx.replicas.by_name:  # this broker has no replicas of any other topic
                wanted.setdefault(topic.topic, set()).update(topic.partitions)
    results = [_directory(ctx, directory, wanted, version) for directory in ctx.replicas.directories.all]
    response = DescribeLogDirsResponse(results=results)
    if (remote := ctx.services.remote) is not None and ctx.tenant is None:
        # An object store problem is normally reported with each tiered partition. Report the problem here only if there
        # is no tiered partition.
        store_problem = "" if remote.tasks else remote.ownership.problem
        response.remote_errors = _remote_errors(ctx, {REMOTE_PURGE: remote.purge.problem, REMOTE_UPLOAD: store_problem})
    return response


def _replica(ctx: RequestContext, partition_log: PartitionLog) -> DescribeLogDirsPartition:
    traffic = ctx.services.load.traffic_of(partition_log)
    remote = partition_log.remote
    replica = DescribeLogDirsPartition(partition_log.partition, partition_log.size, traffic=traffic)
    if remote is not None:
        replica.remote_size = -1 if remote.manifest is None else remote.size
        replica.local_start_offset = partition_log.start_offset
        problems = {REMOTE_READ: read_problem(partition_log), REMOTE_UPLOAD: remote.problem}
        replica.remote_errors = _remote_errors(ctx, problems)
    return replica


def _remote_errors(ctx: RequestContext, problems: dict[int, str]) -> list[RemoteStorageError]:
    """Convert tiered storage problems to response entries. Tenants get only a generic text."""
    texts = {kind: text if ctx.tenant is None else FOR_TENANTS for kind, text in problems.items() if text}
    return [
        RemoteStorageError(kind, text.encode(errors="replace")[:ERROR_BYTES_MAX].decode(errors="ignore"))
        for kind, text in texts.items()
    ]


def _directory(ctx: RequestContext, directory: LogDirectory, wanted: Wanted, version: int) -> DescribeLogDirsResult:
    """Describe one log directory: its replicas, the replicas moving into it, and its disk space."""
    moves = ctx.replicas.directories.moves
    if directory.offline:
        return DescribeLogDirsResult(ErrorCode.KAFKA_STORAGE_ERROR, directory.path)
    topics: dict[str, DescribeLogDirsTopic] = {}
    for (name, index), partition_log in sorted(directory.logs.items()):
        if name == CLUSTER_METADATA or (wanted is not None and index not in wanted.get(name, ())):
            continue
        topic = topics.setdefault(name, DescribeLogDirsTopic(name))
        topic.partitions.append(_replica(ctx, partition_log))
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
