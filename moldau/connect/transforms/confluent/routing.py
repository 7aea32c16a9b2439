"""Implements the transforms of `io.confluent.connect.transforms` that drop or route records.

They follow Confluent's documentation, and have not been compared with its classes.
"""

from __future__ import annotations

from typing import Any

from moldau.connect.settings import BadSettings, Setting
from moldau.connect.transforms.base import Record, Transform, TransformFailed
from moldau.connect.transforms.data import fields_of, parsed
from moldau.serialization.changes.snapshot_marks import Deletes


class TombstoneHandler(Transform):
    """Drops or rejects the records whose value is null.

    Dropped records count as `tombstones`, and `warn` logs the first one.
    """

    keeps_values = True
    filters = True
    behavior = Setting("behavior", str, "warn", allowed=["ignore", "warn", "fail"], doc="How to handle a tombstone.")

    def deletes_after(self, forms: Deletes) -> Deletes:
        return forms & Deletes.EVENT

    def apply(self, record: Record) -> Record | None:
        if record.value is not None:
            return record
        if self.behavior == "fail":
            raise TransformFailed("the record is a tombstone; to drop tombstones, set behavior=ignore")
        if self.behavior == "warn" and not self._log_limiter.logged:
            self._log_limiter.warn(
                "TombstoneHandler drops a tombstone of %s. Later ones are only counted.", record.topic
            )
        self.counts["tombstones"] += 1
        return None


class ExtractTopic(Transform):
    """Takes the topic's name from the key or the value, or from one of its fields.

    With `ExtractTopic$Header`, `field` names a header.
    """

    filters = True
    field = Setting("field", str, "", doc="The field with the topic; by default, the whole key or value.")
    skips = Setting("skip.missing.or.null", bool, False, doc="Whether a record without a name keeps its topic.")

    def apply(self, record: Record) -> Record:
        topic = self._topic_of(record)
        if topic is None and self.skips:
            return record
        if topic is None:
            raise TransformFailed("the topic's name is missing or null; skip.missing.or.null=true keeps the topic")
        if not isinstance(topic, str):
            raise TransformFailed(f"the topic's name must be a string, not {type(topic).__name__}")
        record.topic = topic
        return record

    def _topic_of(self, record: Record) -> Any:
        data = parsed(record.key if self.on_key else record.value)
        return fields_of(data).get(self.field) if self.field and data is not None else data


class ExtractTopicFromHeader(ExtractTopic):
    """Takes the topic's name from the header that `field` names. Its configured type is `ExtractTopic$Header`."""

    def prepare(self) -> None:
        if not self.field:
            raise BadSettings({"field": "missing required setting. Set it to the header that holds the topic name."})

    def _topic_of(self, record: Record) -> str | None:
        header = record.header(self.field)
        return None if header is None else header.decode(errors="replace")
