"""Transforms that decide where a record goes."""

from __future__ import annotations

from moldau.connect.patterns import timeout_setting
from moldau.connect.records import SameKeyRecords
from moldau.connect.settings import Setting, checking
from moldau.connect.transforms.base import Record, Transform, TransformFailed
from moldau.connect.transforms.java.date_format import DateFormat
from moldau.connect.transforms.java.regex import Rewriter
from moldau.serialization.changes.snapshot_marks import Deletes


class Filter(Transform):
    """Drops every record, so it needs a predicate."""

    keeps_values = True
    filters = True

    def deletes_after(self, forms: Deletes) -> Deletes:
        del forms
        return Deletes.NONE

    def apply(self, record: Record) -> None:
        del record


class RegexRouter(Transform):
    """Renames the topics that match a regular expression."""

    keeps_values = True
    filters = True
    regex = Setting("regex", str, doc="A regular expression for the whole topic name.")
    replacement = Setting("replacement", str, doc="The new name, with groups as $1 or ${name}.")
    timeout_ms = timeout_setting()

    def prepare(self) -> None:
        self._rewrite = Rewriter(("regex", self.regex), ("replacement", self.replacement), self.timeout_ms).rewrite

    def apply(self, record: Record) -> Record:
        if (topic := self._rewrite(record.topic)) is not None:
            record.topic = topic
        return record

    def deletes_after(self, forms: Deletes) -> Deletes:
        return forms

    def apply_same_key(self, records: SameKeyRecords) -> SameKeyRecords:
        topic = self._rewrite(records.topic)
        return records if topic is None else SameKeyRecords(topic, records.key, records.values)


class TimestampRouter(Transform):
    """Puts the record's timestamp into its topic name.

    Most sources set no timestamp, so use it in sinks.
    """

    filters = True
    takes_repeated_rows = False  # otherwise, old rows that a snapshot sends again would all go to today's topic
    topic_format = Setting(
        "topic.format", str, "${topic}-${timestamp}", doc="The new name, with ${topic} and ${timestamp}."
    )
    timestamp_format = Setting("timestamp.format", str, "yyyyMMdd", doc="A pattern of SimpleDateFormat, in UTC.")

    def prepare(self) -> None:
        self._topic_format = self.topic_format
        with checking("timestamp.format"):
            self._format = DateFormat(self.timestamp_format).format

    def apply(self, record: Record) -> Record:
        if record.timestamp is None:
            raise TransformFailed("the record has no timestamp; most sources set none, so route in the sink")
        with_topic = self._topic_format.replace("${topic}", record.topic)
        record.topic = with_topic.replace("${timestamp}", self._format(record.timestamp))
        return record
