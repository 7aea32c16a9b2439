"""Throttles the replicas that the balancer adds. It follows the metadata, so nothing has to be set or removed. Pure.

What is produced to a moving partition comes on top of the rate, or it might never catch up. Its leader sees how much
that is. The new replica uses the traffic that the plan has.
"""

from __future__ import annotations

from moldau.core.base.options import KIB, MIB
from moldau.core.log.log_reader import EndMark
from moldau.core.metadata.image.metadata_image import PartitionImage
from moldau.core.replication.replica import LocalReplica
from moldau.core.replication.throttle import ReplicationThrottle

CREDIT_MS = 200  # throttles are checked in every tick of 100 ms
PIECES_PER_SECOND, PIECE_BYTES_MIN, PIECE_BYTES_MAX = 200, 64 * KIB, 10 * MIB


class MoveThrottle:
    """`moves` has the balancer's moves that this broker sends or receives, by topic id and partition."""

    def __init__(self, node_id: int) -> None:
        self.moves: dict[tuple[bytes, int], PartitionImage] = {}
        self._node_id = node_id
        self._rate = 0
        self._sending, self._receiving = ReplicationThrottle(CREDIT_MS), ReplicationThrottle(CREDIT_MS)
        self._ends: dict[tuple[bytes, int], EndMark] = {}  # up to which produced bytes are allowed for

    @property
    def piece_bytes(self) -> int:
        """The size of a fetch. It grows with the rate, so that round trips do not become the limit."""
        return min(max(self._receiving.rate // PIECES_PER_SECOND, PIECE_BYTES_MIN), PIECE_BYTES_MAX)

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
        self._ends.pop(key, None)
        self._add_traffic()

    def of(self, replica: LocalReplica, follower: int) -> ReplicationThrottle | None:
        """The throttle for what `follower` copies, which may be this broker."""
        state = self.moves.get((replica.topic_id, replica.index))
        if state is None or follower not in state.adding or follower in state.isr:
            return None
        return self._receiving if follower == self._node_id else self._sending

    def allow_produced(self, leader: LocalReplica, now_ms: int) -> None:
        """Let a leader send as much more as was produced since the last call."""
        key, end = (leader.topic_id, leader.index), leader.log.end_mark
        produced = leader.log.bytes_since(self._ends.get(key, end))
        self._ends[key] = end
        if produced:
            self._sending.record(-produced * len(self.moves[key].adding), now_ms)

    def _add_traffic(self) -> None:
        received = (state.last_move for state in self.moves.values() if state.leader != self._node_id)
        self._receiving.adjust(self._rate + sum(move.traffic for move in received if move is not None))
