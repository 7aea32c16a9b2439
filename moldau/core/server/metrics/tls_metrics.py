"""TLS metrics: handshakes and certificate expiry."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from moldau.core.server.metrics import definitions as names

if TYPE_CHECKING:
    from moldau.core.server.network.tls_listeners import TlsListeners


def pieces(tls: TlsListeners) -> Iterator[str]:
    handshakes = tls.handshakes
    yield names.HANDSHAKES.head() + "".join(
        names.HANDSHAKES.line(count, outcome)
        for outcome, count in (("done", handshakes.done), ("failed", handshakes.failed))
    )
    yield names.HANDSHAKES_OPEN.alone(len(handshakes))
    yield names.CERTIFICATE_ENDS.head() + "".join(
        names.CERTIFICATE_ENDS.line(listener.ends_at, name) for name, listener in tls.listeners.items()
    )
