"""Creates the publisher with which a connector declares the origins of the topics that it writes."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection

from moldau.client.config import Connection
from moldau.client.origins.publisher import OriginPublisher
from moldau.core.protocol.derivations import ANY_SOURCE, VALUE, Derivation

_NOT_IN_TOPIC_NAME = re.compile(r"[^A-Za-z0-9._-]")


def declare_bookkeeping(connection: Connection, topic: str) -> None:
    """Declare that the values in a worker's topic may quote any record, as a snapshot's cursor or an error does.

    On Apache Kafka, the workers share the topic `connect-workers-moldau-origins`. May raise MoldauError.
    """
    origin_publisher(connection, "workers", lambda _: [Derivation(topic, VALUE, ANY_SOURCE, VALUE)]).declare([topic])


def origin_publisher(
    connection: Connection, connector: str, derivations_of: Callable[[str], Collection[Derivation]]
) -> OriginPublisher:
    """Return a connector's publisher. On Apache Kafka, it writes to the topic `connect-NAME-moldau-origins`.

    That name does not start with the connector's name, because consumers often subscribe to such a prefix.
    """
    return OriginPublisher(connection, f"connect-{_NOT_IN_TOPIC_NAME.sub('_', connector)}", derivations_of)
