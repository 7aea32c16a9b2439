"""Marks a byte copy of another tenant's record with the topic that it came from.

Imported schema ids begin at 1 in every tenant, so such an id says nothing once its record has left its topic. The
header has the topic's id besides its name, because a share's name can move to another tenant's topic.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

from moldau.client.admin.metadata import describe_topic
from moldau.client.admin.tenancy import may_be_foreign
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError
from moldau.serialization.wire_format import ORIGIN_HEADER, TOPIC_ID_SEPARATOR, UNIQUE_IDS_FROM, frame


class OriginMarker:
    """For whatever copies records unchanged. It asks the cluster once per topic, at the first record that needs it.

    `topic_ids`: those of the topics as they were read. Others are looked up.
    """

    def __init__(self, connection: Connection, topic_ids: Mapping[str, str] | None = None) -> None:
        self._connection = connection
        self._topic_ids = dict(topic_ids or {})
        self._is_foreign: dict[str, bool] = {}

    def use_topic_ids(self, topic_ids: Mapping[str, str]) -> None:
        """Take note that the records now come from these topics."""
        self._topic_ids |= topic_ids
        self._is_foreign.clear()

    def added_headers(
        self, topic: str, key: bytes | None, value: bytes | None, headers: Sequence[tuple[str, bytes | str | None]]
    ) -> list[tuple[str, bytes]]:
        """The headers to append to a copy of this record of `topic`; usually none."""
        if not (_has_imported_id(value, headers, is_key=False) or _has_imported_id(key, headers, is_key=True)):
            return []
        if topic not in self._is_foreign:
            self._look_up(topic)
        # An earlier mark outlives the bytes that it was for, so the registry needs the later topics too.
        is_needed = self._is_foreign[topic] or any(name == ORIGIN_HEADER for name, _ in headers)
        if not is_needed or topic not in self._topic_ids:
            return []
        return [(ORIGIN_HEADER, f"{topic}{TOPIC_ID_SEPARATOR}{self._topic_ids[topic]}".encode())]

    def _look_up(self, topic: str) -> None:
        self._is_foreign[topic] = True  # if the cluster does not tell: a needless mark does less harm than none
        with suppress(MoldauError), BrokerPool(self._connection) as brokers:
            self._is_foreign[topic] = may_be_foreign(brokers, topic)
            if topic not in self._topic_ids:
                self._topic_ids[topic] = describe_topic(brokers, topic).id


def _has_imported_id(data: bytes | None, headers: Sequence[tuple[str, bytes | str | None]], *, is_key: bool) -> bool:
    framed = None if data is None else frame(data, headers, is_key=is_key)
    return framed is not None and isinstance(framed.schema, int) and 0 < framed.schema < UNIQUE_IDS_FROM
