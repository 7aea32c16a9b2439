"""The predicates of Kafka Connect."""

from __future__ import annotations

from moldau.connect.patterns import timeout_setting
from moldau.connect.settings import Setting
from moldau.connect.transforms.base import Predicate, Record
from moldau.connect.transforms.data import require_items
from moldau.connect.transforms.java.regex import compile_pattern


class HasHeaderKey(Predicate):
    """Matches records that have a header."""

    name = Setting("name", str, doc="The header's name.")

    def prepare(self) -> None:
        require_items(self.settings, "name")
        self._name = self.name

    def test(self, record: Record) -> bool:
        return any(name == self._name for name, _ in record.headers)


class RecordIsTombstone(Predicate):
    """Matches records without a value."""

    def test(self, record: Record) -> bool:
        return record.value is None


class TopicNameMatches(Predicate):
    """Matches records by their topic name, after any renaming by earlier transforms."""

    pattern = Setting("pattern", str, doc="A regular expression for the whole topic name.")
    timeout_ms = timeout_setting()

    def prepare(self) -> None:
        require_items(self.settings, "pattern")
        self._match = compile_pattern("pattern", self.pattern, self.timeout_ms).fullmatch

    def test(self, record: Record) -> bool:
        return self._match(record.topic) is not None
