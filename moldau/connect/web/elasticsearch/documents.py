"""Each record becomes a document with an index, an id and possibly a version.

If `key.ignore` is not set, the key is the id, and the task warns once if a record replaces a document. The exceptions
are records without a key, data streams and log records, whose ids come from their offsets. If transforms turn one
record into several, the further ids end with `+1`, `+2` and so on.

Versions from offsets require that each key stays in its partition. Otherwise the index keeps the higher version, and
the sink warns and counts `version_conflicts`. Write to a new index, or set `external.version.enable=false` and reset
the offsets.

A document's time is its field `@timestamp` or `timestamp`, in milliseconds, in ISO 8601 or as a timestamp. Without
those fields it is the Kafka record's timestamp, which Confluent's connector takes instead. The time gives
`${timestamp}`, so a retry reaches the same index. It also gives a data stream's `@timestamp`.

Parsers keep a line's `@timestamp` if it is finer than milliseconds. Unless it is in ISO 8601 with a zone, it is sent as
the instant of `timestamp`, in UTC and with all its digits.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, date, datetime
from functools import lru_cache
from typing import Any

import msgspec

from moldau.connect.log_keys import is_log_line
from moldau.connect.log_records import has_log_fields, is_log_record
from moldau.connect.parsing.precise_times import PreciseTimes
from moldau.connect.records import Schema, SinkRecord
from moldau.connect.transforms.java.values import ISO_TIMESTAMP, millis_of
from moldau.connect.web.base import Invalid, json_line
from moldau.connect.web.elasticsearch.settings import ElasticsearchSettings

_ID_BYTES, _NAME_BYTES = 512, 255  # Elasticsearch's limits. A longer id fails the whole request.
_TOPIC_ID_CHARACTERS = 8
_MILLIS = range(10**11, 10**13)  # 1973 to 2286; a time in another unit is outside
_LOG_FIELDS = frozenset({"timestamp", "severity", "message"})
_ZONED_ISO = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:]{8}[.][0-9]{1,9}(?:Z|[+-][0-9]{2}:[0-9]{2})")
_VERSION = re.compile(rb"\s*[0-9]{1,19}\s*")


class Action(msgspec.Struct, frozen=True, gc=False):
    """What an item of a bulk request does, and what a new index needs to know of its document."""

    kind: str
    index: str
    id: str | None
    schema: Schema | None = None
    has_millis: bool = False  # in the field `timestamp`
    is_keyed: bool = False  # whether `id` is the record's key


def is_entry_list(schema: Schema, compact: bool) -> bool:
    """Whether a map is written as a list of {"key": ..., "value": ...}."""
    return not compact or (schema.keys is not None and schema.keys.type != "string")


class Documents:
    """Everything follows from the record alone, so a retry writes the same document to the same place."""

    def __init__(self, settings: ElasticsearchSettings) -> None:
        # Copies, because reading a setting is a call, and these are read for each record.
        self._settings = settings
        self._is_stream = settings.is_stream
        self._is_dated = "${timestamp}" in settings.name_format
        self._ignores_keys = settings.ignores_keys
        self._keyless = frozenset(settings.keyless_topics)
        self._kind = "create" if self._is_stream else "update" if settings.write_method == "upsert" else "index"
        self._generates_ids = settings.generates_ids and self._kind != "update"
        self._dots = settings.dot_replacement
        self._time_fields = ("@timestamp", *settings.time_fields)
        self._precise_times = PreciseTimes()
        self._cached_name = lru_cache(10_000)(self._name)  # a router can make a topic name of each record
        self.id_ends: Mapping[str, str] = {}  # by topic

    def use_topic_ids(self, topic_ids: Mapping[str, str]) -> None:
        """A topic that is created again repeats its offsets, and its records must not replace the old ones."""
        if self._settings.has_topic_id:
            self.id_ends = {topic: f"+{each[:_TOPIC_ID_CHARACTERS]}" for topic, each in topic_ids.items()}

    def encode(self, record: SinkRecord, part: int) -> tuple[bytes, Action] | None:
        """None for a tombstone that deletes nothing. Raises Invalid, ConversionFailed."""
        value, settings = record.value, self._settings
        if isinstance(value, msgspec.Raw):
            value = msgspec.json.decode(value)
        is_keyed = self._is_keyed(record)
        if value is None:
            if settings.nulls == "fail":
                raise Invalid("its value is null; set behavior.on.null.values to ignore or delete")
            if settings.nulls == "ignore" or record.key is None or not is_keyed:
                return None
            action = Action("delete", self._index(record, {}), _key_id(record.key), is_keyed=True)
            return self._action_line(action, record), action
        if not isinstance(value, dict):
            raise Invalid("its value is not an object; use a converter that reads objects, or the transform HoistField")
        value, schema = self._with_readable_times(record, value), record.value_schema
        if schema is not None and not (settings.ignores_schemas or record.topic in settings.schemaless_topics):
            mapped, document = schema, _for_mapping(value, schema, settings.compact_maps)
        else:
            mapped, document = None, value
        if self._is_stream:
            document = {**document, "@timestamp": self._stream_time(record, value)}
        if self._dots is not None:
            document = _without_dots(document, self._dots)
        if self._generates_ids:
            name, is_keyed = None, False
        else:
            name = _key_id(record.key) if is_keyed else self._offset_id(record, part)
        has_millis = _is_millis(value.get("timestamp"))
        action = Action(self._kind, self._index(record, value), name, mapped, has_millis, is_keyed)
        source = json_line(document, schema)
        if self._kind == "update":
            source = b'{"doc":%b,"doc_as_upsert":true}' % source
        return b"%b\n%b" % (self._action_line(action, record), source), action

    def _with_readable_times(self, record: SinkRecord, value: dict[str, Any]) -> dict[str, Any]:
        """The cluster would reject or misread a time that a parser has kept as the line wrote it."""
        for field in self._time_fields:
            text = value.get(field)
            if type(text) is not str or field == "timestamp" or _ZONED_ISO.fullmatch(text):
                continue
            is_parsed = has_log_fields(value) or is_log_record(record)
            if is_parsed and (instant := self._precise_times.instant(text, _millis(value.get("timestamp")))):
                millis, finer_digits = instant
                value = value | {field: f"{ISO_TIMESTAMP.format(millis).removesuffix('Z')}{finer_digits}Z"}
        return value

    def _is_keyed(self, record: SinkRecord) -> bool:
        if self._ignores_keys or record.topic in self._keyless:
            return False
        if self._ignores_keys is False:
            return True
        # A data stream keeps only the first document of an id, and the key of a log record is only its file or host.
        key, value = record.key, record.value
        if key is None or self._is_stream or (isinstance(value, dict) and value.keys() >= _LOG_FIELDS):
            return False
        return not is_log_line(key, value, record.headers)

    def _offset_id(self, record: SinkRecord, part: int) -> str:
        topic = record.original_topic or record.topic
        name = f"{topic}+{record.partition}+{record.offset}{self.id_ends.get(topic, '')}"
        return f"{name}+{part}" if part else name

    def _action_line(self, action: Action, record: SinkRecord) -> bytes:
        fields: dict[str, Any] = {"_index": action.index}
        if action.id is not None:
            fields["_id"] = action.id
        if action.kind == "update":
            fields["retry_on_conflict"] = 3
        elif action.is_keyed and self._kind == "index" and self._settings.has_versions:
            if header := self._settings.version_header:
                fields |= {"version": _version(record, header), "version_type": "external"}
            else:  # an equal version is a retry, or the next record made of the same message
                fields |= {"version": record.offset, "version_type": "external_gte"}
        return msgspec.json.encode({action.kind: fields})

    def _index(self, record: SinkRecord, value: Mapping[str, Any]) -> str:
        name = self._cached_name(record.topic)
        if self._is_dated:
            return name.replace("${timestamp}", self._settings.format_time(_time(record, value)).lower())
        return name

    def _name(self, topic: str) -> str:
        if resources := self._settings.resources:
            if topic not in resources:
                raise Invalid(f"topic.to.external.resource.mapping does not have the topic {topic}")
            return resources[topic]
        name = self._settings.name_format.replace("${topic}", topic).lower()
        name = name[1:] if name.startswith(("-", "_")) else name  # as Confluent's connector does
        return name.replace(".", "dot") if name in (".", "..") else name[:_NAME_BYTES]

    def _stream_time(self, record: SinkRecord, value: Mapping[str, Any]) -> Any:
        fields = self._settings.time_fields
        for field in fields or ("@timestamp",):
            if (found := value.get(field)) is not None:
                return ISO_TIMESTAMP.format(found) if _is_millis(found) else _iso(found)
        if fields:
            raise Invalid(f"it has none of the fields in data.stream.timestamp.field={','.join(fields)}")
        return ISO_TIMESTAMP.format(_time(record, value))


def _is_millis(value: Any) -> bool:
    return type(value) is int and value in _MILLIS


def _iso(value: Any) -> Any:
    return value.isoformat() if isinstance(value, date) else value


def _millis(time: Any) -> int | None:
    if _is_millis(time):
        return int(time)
    if isinstance(time, str) and time[4:5] == "-":
        try:
            time = datetime.fromisoformat(time)
        except ValueError:
            return None
    return millis_of(time if time.tzinfo else time.replace(tzinfo=UTC)) if isinstance(time, datetime) else None


def _time(record: SinkRecord, value: Mapping[str, Any]) -> int:
    """The time in the value, else the record's. Never the clock's, which differs at a retry."""
    for field in ("@timestamp", "timestamp"):
        if (millis := _millis(value.get(field))) is not None:
            return millis
    if record.timestamp < 0:
        raise Invalid("neither the record nor its value has a timestamp")
    return record.timestamp


def _key_id(key: Any) -> str:
    if key is None or key == "":
        raise Invalid("it has no key for the document's id; set key.ignore=true")
    if type(key) not in (str, int):
        raise Invalid("its key is no string or integer; take a field with ExtractField$Key, or set key.ignore=true")
    name = str(key)
    if len(name.encode()) > _ID_BYTES:
        raise Invalid(f"its key is longer than the {_ID_BYTES} bytes of a document's id")
    return name


def _version(record: SinkRecord, header: str) -> int:
    text = dict(record.headers).get(header)
    if text is None or not _VERSION.fullmatch(text) or int(text) >= 1 << 63:
        raise Invalid(f"its header {header} is missing, or is no version number")
    return int(text)


def _for_mapping(value: Any, schema: Schema | None, compact: bool, *, is_root: bool = True) -> Any:
    """A value in the form that the mapping of its schema expects."""
    if schema is None or value is None:
        return value

    def inner(each: Any, of: Schema | None) -> Any:
        return _for_mapping(each, of, compact, is_root=False)

    if schema.type == "date":
        return _iso(value)  # a number would be read as milliseconds, not days
    if isinstance(value, list):
        return [inner(each, schema.items) for each in value]
    if not isinstance(value, dict):
        return value
    if schema.type == "map" and is_entry_list(schema, compact) and not is_root:
        return [{"key": inner(key, schema.keys), "value": inner(each, schema.items)} for key, each in value.items()]
    return {name: inner(each, schema.fields.get(name, schema.items)) for name, each in value.items()}


def _without_dots(value: Any, replacement: str) -> Any:
    """A name that is taken gets a "_" suffix."""
    if isinstance(value, list):
        return [_without_dots(each, replacement) for each in value]
    if not isinstance(value, dict):
        return value
    result: dict[Any, Any] = {}
    for name, each in value.items():
        new = name
        if isinstance(name, str) and "." in name:
            new = name.replace(".", replacement)
            while new in value or new in result:
                new += "_"
        result[new] = _without_dots(each, replacement)
    return result
