"""Tracks when a peer that polls this node was last known to be alive. Callers pass in the time."""

from __future__ import annotations

LONG_AGO_MS = -(1 << 62)
# Requests that are read within this interval count as one, because they may all have waited in socket buffers.
BURST_MS = 200


class PeerContact:
    """Tracks when a polling peer was last proven to be in contact.

    A request may be read long after it was sent, for example after SIGSTOP, so it does not prove that the peer is alive
    now. However, a peer sends a request only after receiving the previous response. Each request therefore proves that
    the peer was alive when its previous request was read. That time is `proven_ms`.
    """

    __slots__ = ("_read_ms", "proven_ms")

    def __init__(self) -> None:
        self.proven_ms = self._read_ms = LONG_AGO_MS

    def record_request(self, now_ms: int) -> None:
        """Record a request from the peer.

        A new request proves that the peer was still alive when the previous request was read. Requests within
        `BURST_MS` count as one.
        """
        if now_ms - self._read_ms >= BURST_MS:
            self.proven_ms = self._read_ms
            self._read_ms = now_ms
