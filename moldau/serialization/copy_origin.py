"""A record that is copied as bytes keeps its schema id, so Moldau marks copies of another tenant's records.

If the id is imported, the copy gets the header `moldau.schema.origin`, such as `red-orders@TOPICID:KEYCRC:VALUECRC`.
The CRC-32 values keep the header from affecting a key or value that was changed or serialized again. A login without
`describe-configs` on the cluster cannot tell shared topics from its own, and marks copies of both.

The header is written for dead letters, for keys that a stream passes on, and for values of a stream with `value=bytes`.
**Resend** in the console writes it too, and so does `consume --output ndjson | produce -i ndjson` with one login.

Moldau's readers pass the origin to the registry, as in `topic=dlq,red-orders@TOPICID`:

- If the reader's tenant owns the origin, or it is shared with that tenant under any name, the owner's schema is used.
- If the origin is no longer shared, the response is 404.
- If the origin was deleted, no schema is used if another tenant has a different one with that id. Otherwise the
  reader's own schema is used, if another tenant has it too, or if its subject is named after that topic or after a
  record.

A stream program stops at a copy whose id means another schema in its own tenant.

Other tools neither read nor write this header. For their dead letters, the origin is the name in
`__connect.errors.topic`, `__streams.errors.topic` or `__dlq.errors.topic`, unless the record's own topic has a subject
with the id. Do not reuse a share's name while such records are still to be read.

A copy without any of these headers is read as a record of its new topic, possibly with the wrong schema. It cannot be
rejected, because a copy of your own record can have the same bytes. Moldau's readers log a warning if the topic has no
subject with the id, and a readable share has another schema for it. The console marks such keys and values as "may be
wrong", except in exports. If your tenant has no schema with the id, the response is 404. Import the owner's schema with
that id to read the record.

Implementation:
Imported schema ids begin at 1 in every tenant, so such an id says nothing once its record has left its topic. The
header has the topic's id besides its name, because a share's name can move to another tenant's topic.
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
    """For whatever copies records unchanged. It asks the cluster once per topic, at the first record that needs it.

    `topic_ids`: those of the topics as they were read. Others are looked up.
    """

    def __init__(self, connection: Connection, topic_ids: Mapping[str, str] | None = None) -> None:
        self._connection = connection
        self._origins: dict[str, str] = {}
        self._is_foreign: dict[str, bool] = {}
        self.use_topic_ids(topic_ids or {})

    def use_topic_ids(self, topic_ids: Mapping[str, str]) -> None:
        """Take note that the records now come from these topics."""
        self._origins |= {topic: f"{topic}{TOPIC_ID_SEPARATOR}{topic_id}" for topic, topic_id in topic_ids.items()}
        self._is_foreign.clear()

    def added_headers(
        self, topic: str, key: bytes | None, value: bytes | None, headers: Sequence[tuple[str, bytes | str | None]]
    ) -> list[tuple[str, bytes]]:
        """The headers to append to a copy of this record of `topic`; usually none."""
        if not (_needs_mark(value, headers, is_key=False) or _needs_mark(key, headers, is_key=True)):
            return []
        if not self.may_be_foreign(topic):
            return []
        if topic not in self._origins:
            self._origins[topic] = self._look_up_origin(topic)
        origin = self._origins[topic]
        return [(ORIGIN_HEADER, origin_mark(origin, key, value))] if origin else []

    def may_be_foreign(self, topic: str) -> bool:
        """False if no record of the topic needs a mark."""
        if topic not in self._is_foreign:
            self._is_foreign[topic] = self._look_up_owner(topic)
        return self._is_foreign[topic]

    def _look_up_owner(self, topic: str) -> bool:
        try:
            with BrokerPool(self._connection) as brokers:
                return may_be_foreign(brokers, topic)
        except MoldauError:
            return True  # a needless mark does less harm than none

    def _look_up_origin(self, topic: str) -> str:
        """The header's value. Empty for a topic that this login does not see, such as one of another cluster."""
        try:
            with BrokerPool(self._connection) as brokers:
                return f"{topic}{TOPIC_ID_SEPARATOR}{describe_topic(brokers, topic).id}"
        except Unreachable:
            return topic  # the name alone is right until a share's name is reused
        except MoldauError:
            return ""


def _needs_mark(data: bytes | None, headers: Sequence[tuple[str, bytes | str | None]], *, is_key: bool) -> bool:
    """Whether it has an imported id, and no earlier copy has marked it."""
    framed = None if data is None else frame(data, headers, is_key=is_key)
    if framed is None or not isinstance(framed.schema, int) or not 0 < framed.schema < UNIQUE_IDS_FROM:
        return False
    return not any(name == ORIGIN_HEADER and marked_origin(mark, data, is_key=is_key) for name, mark in headers)
