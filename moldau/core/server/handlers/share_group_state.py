"""Handles the five APIs through which other brokers access the share coordinator's state.

The APIs are InitializeShareGroupState v0, ReadShareGroupState v0, WriteShareGroupState v0-1, DeleteShareGroupState v0,
and ReadShareGroupStateSummary v0-1. v1 adds the number of finished records, which is needed to compute the lag.

Deviations: a write never lowers the start offset or reopens a finished record, and needs the exact state epoch.
ReadShareGroupStateSummary has two extensions in tagged fields. One asks how long ago the state was last backed up. The
other notifies a partition leader that the state has changed.
"""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import Any

from moldau.core.coordinators.pending_results import gather_pending, map_pending, with_weight
from moldau.core.coordinators.share.operations import OPERATIONS, SUMMARIZE, StateOperation
from moldau.core.coordinators.share.state import SharePartitionKey
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


def share_group_state(operation: StateOperation, ctx: RequestContext, request: Any, version: int) -> Any:
    """Run a share coordinator operation for each partition of a request, and collect the results."""
    if operation is SUMMARIZE and request.wants_backup_age:
        return operation.response(backup_age_ms=ctx.services.share.backups.age_ms())
    if operation is SUMMARIZE and request.notice:
        ctx.services.share.notices.receive(request)
        return operation.response()
    if not request.group_id or not all(topic.partitions for topic in request.topics):
        return operation.response()
    coordinator = ctx.services.share.coordinator
    replies = [
        coordinator.run(operation, SharePartitionKey(request.group_id, topic.topic_id, part.partition), part)
        for topic in request.topics
        for part in topic.partitions
    ]

    def respond(results: list[Any]) -> Any:
        """Build the share coordinator's response by grouping the partitions' results by topic."""
        rest = iter(results)
        return operation.response(
            [
                operation.topic_result(topic.topic_id, list(islice(rest, len(topic.partitions))))
                for topic in request.topics
            ]
        )

    return with_weight(map_pending(gather_pending(replies), respond), len(replies))


for _operation in OPERATIONS:
    handles(_operation.request)(partial(share_group_state, _operation))
