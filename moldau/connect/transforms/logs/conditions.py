"""Implements `Keep`, `Drop`, `Route` and the predicate `Condition`, which select records by an expression."""

from __future__ import annotations

import re
from typing import Any

from moldau.connect.patterns import timeout_setting
from moldau.connect.records import TOPIC_NAME, SameKeyRecords
from moldau.connect.settings import BadSettings, Setting
from moldau.connect.transforms.base import NamedField, Outcome, Predicate, Record
from moldau.connect.transforms.logs.base import LogTransform
from moldau.connect.transforms.logs.expression import compile_expression
from moldau.connect.transforms.logs.operations import as_text
from moldau.connect.transforms.logs.paths import readable

_PLACEHOLDER = re.compile(r"\$?\{([^{}]*)\}")


class Condition(Predicate):
    """Matches the records for which an expression is true."""

    condition = Setting("condition", str, doc="An expression, such as: status >= 500 and path != '/health'.")
    timeout_ms = timeout_setting()

    def prepare(self) -> None:
        self.named_fields: list[NamedField] = []
        self._test = compile_expression("condition", self.condition, self.timeout_ms, self.named_fields, is_test=True)

    def test(self, record: Record) -> bool:
        return bool(self._test(readable(record.value), record))


class Keep(LogTransform):
    """Keeps only the records for which an expression is true."""

    condition = Setting("condition", str, doc="An expression, such as: severity >= 'warning'.")
    drops_when = False
    filters = True

    def prepare(self) -> None:
        self._test = self.expression("condition", is_test=True)

    def apply(self, record: Record) -> Record | None:
        """Keep or drop a record, depending on the configured condition."""
        if bool(self._test(readable(record.value), record)) is not self.drops_when:
            return record
        self.counts["dropped"] += 1
        return None

    def apply_same_key(self, records: SameKeyRecords) -> SameKeyRecords:
        test = self._test
        shared = Record(records.topic, None, records.key)
        drops_when = self.drops_when
        return self.kept(records, [bool(test(readable(value), shared)) is not drops_when for value in records.values])


class Drop(Keep):
    """Drops the records for which an expression is true."""

    drops_when = True


class Route(LogTransform):
    """Sends records to a topic that may depend on their fields.

    A record keeps its topic if an expression in `topic` is null or empty, if the new name is invalid, or if
    `max.topics` is reached. It also keeps its topic if an expression would put `_` at the start of the name. Such
    records are counted as `unrouted`. For several routes, use several transforms. The last match wins.
    """

    topic = Setting("topic", str, doc="The new topic, with expressions in braces: logs-{namespace}.")
    condition = Setting("condition", str, None, doc="An expression that selects the records. By default all.")
    copy = Setting("copy", bool, False, doc="Whether the record also goes to its original topic.")
    most_topics = Setting(
        "max.topics", int, 1000, least=1, doc="How many different topics one run of a task may choose."
    )
    filters = True

    def prepare(self) -> None:
        parts = _PLACEHOLDER.split(self.topic)
        self._texts = parts[::2]
        if not TOPIC_NAME.fullmatch("x".join(self._texts)):
            raise BadSettings({"topic": "use letters, digits, '.', '_', '-', and expressions in braces"})
        self._parts = [
            compile_expression("topic", source, self.timeout_ms, self.named_fields) for source in parts[1::2]
        ]
        self._test = self.expression("condition", True, is_test=True)
        self._topics: set[str] = set()

    def apply(self, record: Record) -> Outcome:
        """Route or copy a record to the configured topic if the record meets the condition."""
        value = readable(record.value)
        if not self._test(value, record):
            return record
        if (topic := self._topic_of(value, record)) is None:
            self.counts["unrouted"] += 1
            return record
        self.counts["routed"] += 1
        if self.copy and topic != record.topic:
            return [record, record.replace(topic=topic)]
        record.topic = topic
        return record

    def _topic_of(self, value: Any, record: Record) -> str | None:
        """Fill in the topic template for a record. Return None if the name is incomplete, invalid or not allowed."""
        topic = self._texts[0]
        for part, text in zip(self._parts, self._texts[1:], strict=True):
            if not (result := as_text(part(value, record))):
                return None
            topic += result + text
        if topic not in self._topics:
            # The data must not be able to choose an internal topic, or to create topics without a limit.
            is_internal = topic.startswith("_") and not self._texts[0]
            if len(self._topics) >= self.most_topics or is_internal or topic in (".", ".."):
                return None
            if not TOPIC_NAME.fullmatch(topic):
                return None
            self._topics.add(topic)
        return topic
