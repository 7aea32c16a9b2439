"""TLS metrics: handshakes and certificate expiry."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from moldau.core.server.metrics import definitions as names
from moldau.core.server.metrics.families import family

if TYPE_CHECKING:
    from moldau.core.server.network.tls_listeners import TlsListeners


def pieces(tls: TlsListeners) -> Iterator[str]:
    """Yield the TLS metrics as Prometheus text."""
    handshakes = tls.handshakes
    yield from family(names.HANDSHAKES, [("done", handshakes.done), ("failed", handshakes.failed)])
    yield names.HANDSHAKES_OPEN.alone(len(handshakes))
    yield from family(names.CERTIFICATE_ENDS, [(name, listener.ends_at) for name, listener in tls.listeners.items()])
