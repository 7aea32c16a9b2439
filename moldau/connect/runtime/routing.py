"""Predicts the name that a connector's transforms give a topic."""

from __future__ import annotations

from moldau.connect.transforms.base import Record
from moldau.connect.transforms.captured_records import deletes_after
from moldau.connect.transforms.chain import Chain
from moldau.connect.transforms.debezium.table_router import ByLogicalTableRouter
from moldau.connect.transforms.kafka.headers import InsertHeader
from moldau.connect.transforms.kafka.predicates import TopicNameMatches
from moldau.connect.transforms.kafka.routing import RegexRouter
from moldau.serialization.changes.snapshot_marks import Deletes


class TopicRoutes:
    """Predicts topic names after a connector's transforms.

    Only transforms that compute the new name from the old name alone are applied.
    """

    def __init__(self, chain: Chain) -> None:
        self._steps = chain.steps
        self._routers = [step for step in chain.steps if isinstance(step.transform, RegexRouter | ByLogicalTableRouter)]
        self._routes: dict[str, str] = {}

    @property
    def is_exact(self) -> bool:
        """Whether `route` is known to be right for every record, because the other transforms only change fields."""
        return all(step in self._routers or step.transform.reshape is not None for step in self._steps)

    def route(self, topic: str) -> str:
        """Return a topic's name after the transforms that route by the name alone. Other transforms are ignored."""
        if topic not in self._routes:
            record = Record(topic, {})
            for step in self._routers:
                if step.applies_to(record):
                    step.transform.apply(record)
            self._routes[topic] = record.topic
        return self._routes[topic]

    def keeps_rows(self, topic: str) -> bool:
        """Return whether the transforms are known to leave a topic's name, keys and values as they are."""
        for step in self._steps:
            is_skipped = isinstance(step.predicate, TopicNameMatches) and not step.applies_to(Record(topic, {}))
            only_routes = type(step.transform) is RegexRouter and isinstance(step.predicate, TopicNameMatches | None)
            if not (is_skipped or only_routes or type(step.transform) is InsertHeader):
                return False
        return self.route(topic) == topic

    def passes_tombstones(self, topic: str) -> bool:
        """Return whether all of the connector's transforms are known to keep a topic's tombstones."""
        record = Record(topic, {})
        for step in self._steps:
            if not deletes_after(step, record.topic, Deletes.TOMBSTONE):
                return False
            if step in self._routers and step.applies_to(record):
                step.transform.apply(record)
        return True
