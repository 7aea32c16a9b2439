"""ByLogicalTableRouter: sends the changes of several tables, such as shards, to one topic."""

from __future__ import annotations

import re

from msgspec import structs

from moldau.connect.patterns import timeout_setting
from moldau.connect.records import Schema
from moldau.connect.settings import BadSettings, Setting
from moldau.connect.transforms.base import Record, Transform
from moldau.connect.transforms.data import fields_of, require_items, struct_like
from moldau.connect.transforms.debezium.envelope import envelope_of
from moldau.connect.transforms.java.regex import Rewriter
from moldau.connect.transforms.schemas import SchemaCache

_NOT_AVRO = re.compile(r"^[0-9]|[^a-zA-Z0-9_.]")
_NOT_AVRO_UNICODE = re.compile(r"^[0-9]|[^a-zA-Z0-9.]")


class ByLogicalTableRouter(Transform):
    """Renames topics and their schemas, and adds the former topic to the key."""

    keeps_values = True
    topic_regex = Setting("topic.regex", str, doc="A regular expression for the whole topic name.")
    topic_replacement = Setting("topic.replacement", str, doc="The new name, with groups as $1 or ${name}.")
    is_unique = Setting("key.enforce.uniqueness", bool, True, doc="Whether the key gets a field for the table.")
    key_field = Setting(
        "key.field.name",
        str,
        "__dbz__physicalTableIdentifier",
        doc="The name of the key's field that identifies the table.",
    )
    key_regex = Setting("key.field.regex", str, "", doc="A regular expression for the original topic name.")
    key_replacement = Setting(
        "key.field.replacement", str, "", doc="The field's value; by default the original topic name."
    )
    adjustment = Setting(
        "schema.name.adjustment.mode",
        str,
        "none",
        allowed=["none", "avro", "avro_unicode"],
        doc="How characters that Avro does not allow are replaced in schema names.",
    )
    cache_size = Setting("logical.table.cache.size", int, 16, least=1, doc="No effect.")
    new_cache_size = Setting("logical.destination.cache.size", int, 16, least=1, doc="No effect.")
    timeout_ms = timeout_setting()

    def prepare(self) -> None:
        require_items(self.settings, "topic.regex", "topic.replacement")
        if self.key_regex and not self.key_replacement:
            raise BadSettings({"key.field.replacement": "key.field.regex needs it"})
        self._topics = Rewriter(
            ("topic.regex", self.topic_regex), ("topic.replacement", self.topic_replacement), self.timeout_ms
        )
        self._tables = Rewriter(
            ("key.field.regex", self.key_regex),
            ("key.field.replacement", self.key_regex and self.key_replacement),
            self.timeout_ms,
        )
        self._key_schemas = SchemaCache(self._key_schema)
        self._envelope_schemas = SchemaCache(self._envelope_schema)

    def apply(self, record: Record) -> Record:
        """Rename a change event's topic and schemas. If keys must stay unique, add the origin to the key."""
        topic = self._topics.rewrite(record.topic)
        if not topic:
            return record
        if record.key is None:
            record.key_schema = None
        else:
            record.key = fields_of(record.key, record.key_schema).copy()
            record.key_schema = record.key_schema and self._key_schemas.get(record.key_schema, topic)
            if self.is_unique:
                table = self._tables.rewrite(record.topic)
                record.key[self.key_field] = record.topic if table is None else table
        if (schema := record.value_schema) is not None and envelope_of(record) is not None:
            record.value_schema = self._envelope_schemas.get(schema, topic)
        record.topic = topic
        return record

    def _key_schema(self, schema: Schema, topic: str) -> Schema:
        added = [(self.key_field, Schema("string"))] if self.is_unique else []
        key = struct_like(schema, [*schema.fields.items(), *added], optional=schema.optional)
        return self._named(key, f"{topic}.Key")

    def _envelope_schema(self, schema: Schema, topic: str) -> Schema:
        fields = {
            name: self._named(field, f"{topic}.Value") if name in ("before", "after") else field
            for name, field in schema.fields.items()
        }
        return self._named(structs.replace(schema, fields=fields), f"{topic}.Envelope")

    def _named(self, schema: Schema, name: str) -> Schema:
        """Return the schema with a new name, adjusted for Avro if that is configured."""
        if self.adjustment == "avro":
            name = _NOT_AVRO.sub(lambda match: f"_{match[0]}" if match[0] in "0123456789" else "_", name)
        elif self.adjustment == "avro_unicode":
            name = _NOT_AVRO_UNICODE.sub(lambda match: f"_u{ord(match[0]):04x}", name)
        return structs.replace(schema, name=name)


class ToLogicalTopicRouter(ByLogicalTableRouter):
    """`ByLogicalTableRouter` under Debezium's newer name, with another default for the key's field."""

    key_field = Setting(
        "key.field.name", str, "__dbz__sourceIdentifier", doc="The name of the key's field that identifies the table."
    )
