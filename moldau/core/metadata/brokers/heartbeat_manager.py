"""Tracks broker sessions on the active controller, in memory only. Callers pass in the time.

A new controller gives every unfenced broker a full session. Time in which this process was paused does not count,
because heartbeats from that time may still be unread.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from moldau.core.metadata.image.metadata_image import BrokerImage, MetadataImage

UNKNOWN = -1
PAUSE_THRESHOLD_MS = 1000  # a longer gap between two checks means that this process was paused


class BrokerEpoch(NamedTuple):
    """One run of a broker process."""

    broker_id: int
    epoch: int


@dataclass(slots=True)
class BrokerSession:
    """The active controller's knowledge of one broker process, from its heartbeats.

    `doubted` is true if the broker was reported as silent, and has sent no heartbeat since. `leaving_since` is the
    metadata offset at which its controlled shutdown began.
    """

    heard_ms: int
    doubted: bool = False
    metadata_offset: int = UNKNOWN
    leaving_since: int = UNKNOWN


class BrokerHeartbeatManager:
    def __init__(self, timeout_ms: int) -> None:
        self.timeout_ms = timeout_ms
        self._sessions: dict[BrokerEpoch, BrokerSession] = {}
        self._looked_ms = 0

    def start_all(self, image: MetadataImage, now_ms: int) -> None:
        """Start a new session for every unfenced broker, when this controller becomes active."""
        self._looked_ms = now_ms
        self._sessions = {}
        self.start_missing(image, now_ms)

    def start_missing(self, image: MetadataImage, now_ms: int) -> None:
        """Start a session for each unfenced broker that has none."""
        for broker in image.brokers.values():
            if not broker.fenced:
                self._sessions.setdefault(BrokerEpoch(broker.id, broker.epoch), BrokerSession(now_ms))

    def record_heartbeat(self, broker: BrokerEpoch, metadata_offset: int, now_ms: int) -> BrokerSession:
        session = self._sessions.get(broker)
        if session is None:
            session = self._sessions[broker] = BrokerSession(now_ms)
        session.heard_ms = now_ms
        session.doubted = False
        session.metadata_offset = metadata_offset
        return session

    def end(self, broker: BrokerEpoch) -> None:
        """End the session of a broker that has exited or was fenced."""
        self._sessions.pop(broker, None)

    def valid(self, broker: BrokerEpoch, now_ms: int) -> bool:
        session = self._sessions.get(broker)
        return session is not None and now_ms - session.heard_ms <= self.timeout_ms

    def expired(self, now_ms: int) -> list[BrokerEpoch]:
        """Return the brokers with expired sessions, oldest heartbeat first.

        Call this several times a second. A long gap between calls counts as a pause of this process, and extends all
        sessions.
        """
        late_ms = now_ms - self._looked_ms
        self._looked_ms = now_ms
        if late_ms > PAUSE_THRESHOLD_MS:
            for session in self._sessions.values():
                session.heard_ms = min(session.heard_ms + late_ms, now_ms)
        over = [broker for broker, session in self._sessions.items() if now_ms - session.heard_ms > self.timeout_ms]
        return sorted(over, key=lambda broker: self._sessions[broker].heard_ms)

    def silent(self, since_ms: int) -> list[BrokerEpoch]:
        """Return the brokers without a heartbeat since `since_ms`.

        Each silent broker is returned once. It can be returned again only after it has sent another heartbeat.
        """
        brokers = [
            broker for broker, session in self._sessions.items() if session.heard_ms < since_ms and not session.doubted
        ]
        for broker in brokers:
            self._sessions[broker].doubted = True
        return brokers

    def doubted(self, broker: BrokerEpoch) -> bool:
        """Return whether the broker was reported as silent and has sent no heartbeat since."""
        session = self._sessions.get(broker)
        return session is not None and session.doubted

    def has_reached(self, broker: BrokerImage, offset: int) -> bool:
        """Return whether a broker is live, and has reported this metadata offset or a later one."""
        session = self._sessions.get(BrokerEpoch(broker.id, broker.epoch))
        return broker.live and session is not None and session.metadata_offset >= offset

    def lowest_offset(self, image: MetadataImage) -> int | None:
        """Return the lowest metadata offset among the live brokers, or None if no broker is live."""
        offsets = [
            session.metadata_offset
            for (broker_id, epoch), session in self._sessions.items()
            if (broker := image.brokers.get(broker_id)) is not None and broker.epoch == epoch and broker.live
        ]
        return min(offsets, default=None)
