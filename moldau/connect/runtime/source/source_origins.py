"""Declares where a source's records repeat their fields, such as in the key, so that masks apply there too."""

from __future__ import annotations

from collections.abc import Iterable

from moldau.client.config import Connection
from moldau.connect.connector import SourceConnector
from moldau.connect.part_copies import PartCopy
from moldau.connect.runtime.origin_writer import origin_publisher
from moldau.connect.transforms.chain import Chain
from moldau.connect.transforms.copied_parts import copies_after
from moldau.core.protocol.derivations import Derivation

_ROUTES_MAX = 10_000


class SourceOrigins:
    """The declarations of one task's topics. `connection` has the login that writes these topics."""

    def __init__(self, connection: Connection, connector: str, chain: Chain) -> None:
        self._steps = chain.steps
        self._given: dict[tuple[str, str], list[PartCopy]] = {}  # the source's last copies, by route
        self._copies: dict[str, set[PartCopy]] = {}  # by the topic that is written
        self._publisher = origin_publisher(connection, connector, self._derivations_of)
        self.refresh = self._publisher.refresh

    def before_write(self, source: SourceConnector, routes: Iterable[tuple[str, str]]) -> None:
        """Declare what is new in a batch. Raise MoldauError if the cluster fails.

        A route is the topic of a record before the transforms, and its topic after them.
        """
        if len(self._given) >= _ROUTES_MAX:
            self._given.clear()
            self._copies.clear()
        for route in routes:
            given = list(source.part_copies_of(route[0]))
            if self._given.get(route) != given:
                self._declare(route[1], copies_after(self._steps, given))
                self._given[route] = given

    def _declare(self, topic: str, copies: set[PartCopy]) -> None:
        if not copies <= (known := self._copies.get(topic, set())):
            self._copies[topic] = known | copies
            self._publisher.mark_changed(topic)
        if copies:
            self._publisher.before_write(topic)

    def _derivations_of(self, topic: str) -> set[Derivation]:
        return {Derivation(topic, part, topic, source) for part, source in self._copies.get(topic, ())}
