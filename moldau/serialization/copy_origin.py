"""Marks byte-for-byte copies of another tenant's records, so that readers find the right schema.

A copied record keeps its schema id. Schemas that were imported from another registry keep their original ids, so two
tenants can use the same id for different schemas. The copy therefore gets the header `moldau.schema.origin`, such as
`red-orders@TOPICID:KEYCRC:VALUECRC`. Readers pass this origin to the registry.

The header includes the topic id, because the name of a shared topic can later be reused for another tenant's topic. The
CRC-32 checksums let readers ignore the header if the key or value was changed after the copy.

Without `describe-configs` permission on the cluster, a client cannot tell which topics belong to other tenants. It then
treats every topic as another tenant's.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from moldau.client.admin.metadata import describe_topic
from moldau.client.admin.tenancy import may_be_foreign
from moldau.client.config import Connection
from moldau.client.errors import Unreachable
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError
from moldau.serialization.wire_format import (
    ORIGIN_HEADER,
    TOPIC_ID_SEPARATOR,
    UNIQUE_IDS_FROM,
    frame,
    marked_origin,
    origin_mark,
)


class OriginMarker:
    """Creates the origin header for records copied from another tenant. The header identifies the source topic.

    Each topic is looked up once, when a record first needs it. `topic_ids` has the ids that the topics had when they
    were read. Missing ids are requested from the cluster.
    """

    def __init__(self, connection: Connection, topic_ids: Mapping[str, str] | None = None) -> None:
        """Set up the creation of origin headers. They identify the source topic of a record from another tenant."""
        self._connection = connection
        self._origins: dict[str, str] = {}
        self._is_foreign: dict[str, bool] = {}
        self.use_topic_ids(topic_ids or {})

    def use_topic_ids(self, topic_ids: Mapping[str, str]) -> None:
        """Record the current ids of the source topics, and forget the cached ownership checks."""
        self._origins |= {topic: f"{topic}{TOPIC_ID_SEPARATOR}{topic_id}" for topic, topic_id in topic_ids.items()}
        self._is_foreign.clear()

    def added_headers(
        self, topic: str, key: bytes | None, value: bytes | None, headers: Sequence[tuple[str, bytes | str | None]]
    ) -> list[tuple[str, bytes]]:
        """Return the origin header to append to a copy of this record. The list is usually empty."""
        if not (_needs_mark(value, headers, is_key=False) or _needs_mark(key, headers, is_key=True)):
            return []
        if not self.may_be_foreign(topic):
            return []
        if topic not in self._origins:
            self._origins[topic] = self._look_up_origin(topic)
        origin = self._origins[topic]
        return [(ORIGIN_HEADER, origin_mark(origin, key, value))] if origin else []

    def may_be_foreign(self, topic: str) -> bool:
        """Return whether the topic may belong to another tenant. The result is cached."""
        if topic not in self._is_foreign:
            self._is_foreign[topic] = self._look_up_owner(topic)
        return self._is_foreign[topic]

    def _look_up_owner(self, topic: str) -> bool:
        """Ask the cluster whether the topic may belong to another tenant. Return True on errors."""
        try:
            with BrokerPool(self._connection) as brokers:
                return may_be_foreign(brokers, topic)
        except MoldauError:
            return True  # an unnecessary header does less harm than a missing one

    def _look_up_origin(self, topic: str) -> str:
        """Return `TOPIC@ID` for the origin header, or "" if this login cannot see the topic."""
        try:
            with BrokerPool(self._connection) as brokers:
                return f"{topic}{TOPIC_ID_SEPARATOR}{describe_topic(brokers, topic).id}"
        except Unreachable:
            return topic  # Use the name without the id. That is enough until another shared topic gets the same name.
        except MoldauError:
            return ""


def _needs_mark(data: bytes | None, headers: Sequence[tuple[str, bytes | str | None]], *, is_key: bool) -> bool:
    """Return whether a key or value needs an origin header.

    The header is needed if the schema id was imported from another registry, and the record has no matching header yet.
    """
    framed = None if data is None else frame(data, headers, is_key=is_key)
    if framed is None or not isinstance(framed.schema, int) or not 0 < framed.schema < UNIQUE_IDS_FROM:
        return False
    return not any(name == ORIGIN_HEADER and marked_origin(mark, data, is_key=is_key) for name, mark in headers)
