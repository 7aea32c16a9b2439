"""Throttles the replicas that the balancer adds. It follows the metadata, so nothing has to be set or removed. Pure."""

from __future__ import annotations

from moldau.core.metadata.image.metadata_image import PartitionImage
from moldau.core.replication.replica import LocalReplica
from moldau.core.replication.throttle import ReplicationThrottle


class MoveThrottle:
    """`moves` has the balancer's moves that this broker sends or receives, by topic id and partition."""

    def __init__(self, node_id: int) -> None:
        self.moves: dict[tuple[bytes, int], PartitionImage] = {}
        self._node_id = node_id
        self._rate = 0
        self._sending, self._receiving = ReplicationThrottle(), ReplicationThrottle()

    def set_rate(self, rate: int) -> None:
        if rate != self._rate:
            self._rate = self._sending.rate = self._receiving.rate = rate
            self._add_traffic()

    def note(self, key: tuple[bytes, int], state: PartitionImage | None) -> None:
        """A partition has changed, or is gone."""
        if state is not None and state.is_balancing and self._node_id in (state.leader, *state.adding):
            self.moves[key] = state
        elif not self.moves or self.moves.pop(key, None) is None:
            return
        self._add_traffic()

    def of(self, replica: LocalReplica, follower: int) -> ReplicationThrottle | None:
        """The throttle for what `follower` copies, which may be this broker."""
        state = self.moves.get((replica.topic_id, replica.index))
        if state is None or follower not in state.adding or follower in state.isr:
            return None
        return self._receiving if follower == self._node_id else self._sending

    def _add_traffic(self) -> None:
        """Without it, a partition that is written faster than the rate would never catch up."""
        sent = received = 0
        for state in self.moves.values():
            traffic = state.last_move.traffic if state.last_move else 0
            if state.leader == self._node_id:
                sent += traffic * len(state.adding)
            else:
                received += traffic
        self._sending.adjust(self._rate + sent)
        self._receiving.adjust(self._rate + received)
