"""Topics with given records, for queries."""

from __future__ import annotations

import json
import uuid
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from confluent_kafka import Producer

from tests.support.wire.topic_admin import make_topic


class Sent(NamedTuple):
    """A value other than bytes or None is written as JSON."""

    value: Any
    key: str | bytes | None = None
    partition: int = 0
    timestamp: int = 0
    headers: Mapping[str, str | bytes] | None = None


class Topics:
    def __init__(self, bootstrap: str) -> None:
        self.bootstrap = bootstrap
        self._producer = Producer({"bootstrap.servers": bootstrap, "batch.num.messages": 500, "log_level": 0})

    def new(self, records: Iterable[Any] = (), partitions: int = 1, name: str = "") -> str:
        name = name or f"t{uuid.uuid4().hex}"
        make_topic(self.bootstrap, name, partitions, {"retention.ms": "-1"})
        self._producer.list_topics(name, 30)
        self.append(name, records)
        return name

    def append(self, topic: str, records: Iterable[Any]) -> None:
        for record in records:
            value, key, partition, timestamp, headers = record if isinstance(record, Sent) else Sent(record)
            data = value if isinstance(value, bytes | None) else json.dumps(value)
            self._producer.produce(topic, data, key, partition, timestamp=timestamp, headers=headers)
        assert self._producer.flush(30) == 0


def amid(usual: Any, *others: Any) -> list[Any]:
    """Records of which a sample has only the usual ones."""
    return [*[usual] * 150, *others, *[usual] * 150]
