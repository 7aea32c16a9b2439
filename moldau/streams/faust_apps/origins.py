"""Declares that a Faust app's changelogs and repartition topics may have anything from the topics that it reads."""

from __future__ import annotations

import logging
from typing import Any

import faust

from moldau.client.config import Connection
from moldau.client.origins.publisher import OriginPublisher
from moldau.core.base.errors import MoldauError
from moldau.core.protocol.derivations import Derivation, computed_from

logger = logging.getLogger("moldau.streams")

_REPARTITION = "-repartition"  # the suffix of the topics that `group_by` creates


class FaustOrigins(faust.Sensor):  # type: ignore[misc]
    """Declares each input before an agent gets its first record. That blocks the app's event loop once per input."""

    def __init__(self, app: Any, connection: Connection) -> None:
        super().__init__()
        self._app = app
        self._inputs: set[str] = set()
        self._publisher = OriginPublisher(connection, app.conf.id, self._derivations_of)

    def on_message_in(self, tp: Any, *_: Any) -> None:
        if tp.topic not in self._inputs:
            self._inputs.add(tp.topic)
            try:
                self._publisher.declare(self._own_topics())
            except MoldauError as error:  # Faust would end the app
                text = "%s cannot declare the origins of its topics, so the masks of %s do not apply to them: %s"
                logger.warning(text, self._app.conf.id, tp.topic, error)

    def _own_topics(self) -> set[str]:
        changelogs = {table.changelog_topic.get_topic_name() for table in self._app.tables.values()}
        names = (name for channel in self._app.topics for name in channel.topics or ())
        return changelogs.union(name for name in names if name.endswith(_REPARTITION))

    def _derivations_of(self, topic: str) -> set[Derivation]:
        return {row for source in self._inputs - {topic} for row in computed_from(source, topic)}
