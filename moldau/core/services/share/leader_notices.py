"""Tells partition leaders when they must load or reload a share group's stored state.

A leader keeps the state in memory as long as a share session is open, even if the consumer has left the group. A change
is announced only once. A leader that misses the notice detects the change at its next write, or within `REVALIDATE_MS`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.share.topic_state import TopicIdPartition
from moldau.core.coordinators.pending_results import gather_pending, when_complete
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.protocol.messages import read_share_group_state_summary as summary
from moldau.core.services.share.persister import PURPOSE
from moldau.core.services.share.sessions import ShareSessions

if TYPE_CHECKING:
    from moldau.core.replication.replica_manager import ReplicaManager

TIMEOUT_MS = 2000


@dataclass(eq=False, repr=False)
class LeaderNotices:
    sessions: ShareSessions
    replicas: ReplicaManager
    image: Callable[[], MetadataImage]

    def send(self, notice: int, group_id: str, places: Iterable[TopicIdPartition], then: Callable[[], None]) -> None:
        """Send a notice about a group to its partitions' leaders. Call `then` once all responded or failed."""
        by_leader: dict[int, dict[bytes, list[summary.PartitionData]]] = {}
        for topic_id, index in places:
            if (topic := self.image().topics_by_id.get(topic_id)) is not None:
                topics = by_leader.setdefault(topic.partitions[index].leader, {})
                topics.setdefault(topic_id, []).append(summary.PartitionData(index))
        responses: list[Any] = []
        for leader, topics in by_leader.items():
            listed = [summary.ReadStateSummaryData(*entry) for entry in topics.items()]
            request = summary.ReadShareGroupStateSummaryRequest(group_id, listed, notice=notice)
            if leader == self.replicas.node_id or self.replicas.peers is None:
                self.receive(request)
            else:
                responses.append(Pending())
                self.replicas.peers.send(leader, PURPOSE, request, responses[-1].complete, TIMEOUT_MS)
        when_complete(gather_pending(responses), lambda _: then())

    def receive(self, request: summary.ReadShareGroupStateSummaryRequest) -> None:
        """Handle a notice about a share group's stored state, from this broker or another.

        If the state has changed, drop the cached copy. After a change of leader, load the state. If the state is new,
        load it only if the group starts at `latest`.
        """
        for topic in request.topics:
            hosted = self.replicas.by_id.get(topic.topic_id, [])
            for part in topic.partitions:
                partition = hosted[part.partition] if 0 <= part.partition < len(hosted) else None
                if request.notice == summary.STATE_CHANGED:
                    self.sessions.unload(request.group_id, (topic.topic_id, part.partition))
                elif partition is not None and not partition.closed:
                    load = self.sessions.load if request.notice == summary.LEADER_CHANGED else self.sessions.fix_latest
                    load(request.group_id, partition)
