"""A new topic of one partition, and a producer that writes to it in transactions."""

from __future__ import annotations

import uuid

from moldau.client.admin.metadata import describe_topic
from moldau.client.admin.offsets import topic_offsets
from moldau.client.config import Connection
from moldau.client.model import LATEST
from moldau.client.net.broker_pool import BrokerPool
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic


class TransactionalTopic:
    """`commit` and `abort` return once the marker is in the log."""

    def __init__(self, connection: Connection) -> None:
        self.name = f"paid-{uuid.uuid4().hex[:8]}"
        self.key = self.name, 0
        self._connection = connection
        self._end = 0
        make_topic(connection.bootstrap, self.name, 1)
        self._producer = connection.producer({"transactional.id": self.name})
        self._producer.init_transactions(60)

    def begin(self, records: int) -> None:
        self._producer.begin_transaction()
        for _ in range(records):
            self._producer.produce(self.name, b"x")
        assert self._producer.flush(60) == 0
        self._end += records

    def commit(self, records: int) -> None:
        self.begin(records)
        self._producer.commit_transaction(60)
        self._await_marker()

    def abort(self, records: int = 0) -> None:
        """Without `records`, the open transaction."""
        if records:
            self.begin(records)
        self._producer.abort_transaction(60)
        self._await_marker()

    def _await_marker(self) -> None:
        self._end += 1
        with BrokerPool(self._connection) as brokers:
            topics = [describe_topic(brokers, self.name)]
            wait_until(lambda: topic_offsets(brokers, topics, LATEST)[self.key] == self._end, "the marker")
