"""Throttles the copying of data to replicas added by the balancer. No topic configs are needed.

A new replica must copy faster than producers write, or it would never catch up. The partition's produce traffic is
therefore allowed in addition to the configured rate. The leader measures this traffic. The new replica uses the
estimate from the balancer's plan.
"""

from __future__ import annotations

from moldau.core.base.options import KIB, MIB
from moldau.core.log.log_reader import EndMark
from moldau.core.metadata.image.metadata_image import PartitionImage
from moldau.core.replication.replica import LocalReplica
from moldau.core.replication.throttle import ReplicationThrottle

CREDIT_MS = 200  # unused allowance is kept this long, because throttles are checked only every 100 ms
PIECES_PER_SECOND = 200
PIECE_BYTES_MIN = 64 * KIB
PIECE_BYTES_MAX = 10 * MIB


class MoveThrottle:
    """Limits the rate of the balancer's moves to and from this broker. `moves` is keyed by (topic id, partition)."""

    def __init__(self, node_id: int) -> None:
        self.moves: dict[tuple[bytes, int], PartitionImage] = {}
        self._node_id = node_id
        self._rate = 0
        self._sending = ReplicationThrottle(CREDIT_MS)
        self._receiving = ReplicationThrottle(CREDIT_MS)
        self._ends: dict[tuple[bytes, int], EndMark] = {}  # each partition's log end at the last `allow_produced`

    @property
    def piece_bytes(self) -> int:
        """The number of bytes per fetch. A higher rate uses larger fetches, so that latency does not slow the move."""
        return min(max(self._receiving.rate // PIECES_PER_SECOND, PIECE_BYTES_MIN), PIECE_BYTES_MAX)

    def set_rate(self, rate: int) -> None:
        """Set the rate limit for the balancer's replica moves to and from this broker."""
        if rate != self._rate:
            self._rate = self._sending.rate = self._receiving.rate = rate
            self._add_traffic()

    def note(self, key: tuple[bytes, int], state: PartitionImage | None) -> None:
        """Start or stop throttling a partition after a metadata change.

        `state` is None if the partition was deleted.
        """
        if state is not None and state.is_balancing and self._node_id in (state.leader, *state.adding):
            self.moves[key] = state
        elif not self.moves or self.moves.pop(key, None) is None:
            return
        self._ends.pop(key, None)
        self._add_traffic()

    def of(self, replica: LocalReplica, follower: int) -> ReplicationThrottle | None:
        """Return the throttle if the balancer is adding broker `follower` and it is not in sync yet, or else None.

        `follower` may be this broker.
        """
        state = self.moves.get((replica.topic_id, replica.index))
        if state is None or follower not in state.adding or follower in state.isr:
            return None
        return self._receiving if follower == self._node_id else self._sending

    def allow_produced(self, leader: LocalReplica, now_ms: int) -> None:
        """Let the leader send extra bytes: as many as were produced to the partition since the last call."""
        key = (leader.topic_id, leader.index)
        end = leader.log.end_mark
        produced = leader.log.bytes_since(self._ends.get(key, end))
        self._ends[key] = end
        if produced:
            self._sending.record(-produced * len(self.moves[key].adding), now_ms)

    def _add_traffic(self) -> None:
        """Set the receiving rate to the base rate plus the expected produce traffic of the incoming partitions."""
        received = (state.last_move for state in self.moves.values() if state.leader != self._node_id)
        self._receiving.adjust(self._rate + sum(move.traffic for move in received if move is not None))
