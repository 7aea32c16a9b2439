"""Keeps idle broker connections open, so that a long-lived client does not log in again for each small task."""

from __future__ import annotations

import threading
from collections.abc import Hashable

from moldau.client.net.broker_connection import BrokerConnection


class IdleLinks:
    """A thread-safe store of connections that nobody is using.

    The key of a connection must include its address and its login, because equal keys share their connections.
    """

    def __init__(self) -> None:
        self._links: dict[BrokerConnection, Hashable] = {}
        self._lock = threading.Lock()

    def take(self, key: Hashable) -> BrokerConnection | None:
        """Remove and return a connection with this key, or return None. Close the connections that are outdated."""
        with self._lock:
            for link, link_key in list(self._links.items()):
                if not link.is_reusable():
                    del self._links[link]
                    link.close()
                elif link_key == key:
                    del self._links[link]
                    return link
        return None

    def put(self, key: Hashable, link: BrokerConnection) -> None:
        with self._lock:
            self._links[link] = key

    def close(self) -> None:
        with self._lock:
            while self._links:
                self._links.popitem()[0].close()
