"""Declares that a sink's dead letter topic has copies of the sink's inputs, so that their masks apply to it."""

from __future__ import annotations

import logging
from collections.abc import Iterable

from moldau.client.config import Connection
from moldau.connect.runtime.origin_writer import origin_publisher
from moldau.core.base.errors import MoldauError
from moldau.core.protocol.derivations import HEADER, HEADERS, KEY, VALUE, Derivation, copy_of

logger = logging.getLogger("moldau.connect")

_ERROR_TEXT = f"{HEADER}__connect.errors.exception.message"  # it may quote any part of the record


class DeadLetterOrigins:
    """The declaration of one task's dead letter topic. `connection` has the login that writes that topic."""

    def __init__(self, connection: Connection, connector: str, topic: str) -> None:
        self._topic = topic
        self._inputs: set[str] = set()
        self._publisher = origin_publisher(connection, connector, self._derivations_of)

    def before_write(self, source: str) -> None:
        """Declare an input before its first dead letter. Raise MoldauError if the cluster fails."""
        if source not in self._inputs:
            self._inputs.add(source)
            self._publisher.mark_changed(self._topic)
        self._publisher.before_write(self._topic)

    def refresh(self, inputs: Iterable[str]) -> None:
        """Declare the task's current inputs, which protects the dead letters of earlier runs. Raise no error."""
        if added := set(inputs) - self._inputs:
            self._inputs |= added
            try:
                self._publisher.declare([self._topic])
            except MoldauError as error:  # `before_write` tries again
                logger.debug("the origins of %s cannot be declared: %s", self._topic, error)
        self._publisher.refresh()

    def _derivations_of(self, topic: str) -> set[Derivation]:
        derivations = set[Derivation]()
        for source in self._inputs:
            derivations |= copy_of(source, topic)
            derivations |= {Derivation(topic, _ERROR_TEXT, source, part) for part in (KEY, VALUE, HEADERS)}
        return derivations
