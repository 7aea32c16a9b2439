"""Turns records into Elasticsearch bulk actions: a document with an index, an id and possibly a version.

By default the id is the record's key. The id is made from the offset instead if the record has no key, is a log line,
or goes to a data stream. If the id is the key, the offset serves as the document's version. Each key must therefore
stay in its partition.

After a restore or a promotion, new records can reuse the offsets of lost records. To tell the two apart, the new
records' ids and versions include the leader epoch.

A document's time comes from its field `@timestamp` or `timestamp`, or else from the Kafka record. It never comes from
the clock, so a retry reaches the same index.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, date, datetime
from functools import lru_cache
from typing import Any, NamedTuple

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
# Each leader epoch adds this much to a document's version. Versions stay in order even for offsets above this number,
# because the epoch never decreases within a log.
_VERSIONS_PER_EPOCH = 1 << 31
# The years 1973 to 2286 in milliseconds. Times in seconds or microseconds fall outside this range.
_MILLIS = range(10**11, 10**13)
_LOG_FIELDS = frozenset({"timestamp", "severity", "message"})
_ZONED_ISO = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:]{8}[.][0-9]{1,9}(?:Z|[+-][0-9]{2}:[0-9]{2})")
_VERSION = re.compile(rb"\s*[0-9]{1,19}\s*")
_ROW_ENCODER = msgspec.json.Encoder(decimal_format="number")  # It writes times as ISO 8601, with all their digits.


class Stamp(NamedTuple):
    """Places a record of a captured table among the table's snapshots and truncates."""

    topic: str
    snapshot: int | None  # the snapshot of the row that the record writes, or None if it writes no row
    finished: int  # the rows of earlier snapshots are gone; 0 if the record does not say so


class Action(msgspec.Struct, frozen=True, gc=False):
    """The operation of one bulk item. It also describes the document, in case its index must be created."""

    kind: str
    index: str
    id: str | None
    schema: Schema | None = None
    has_millis: bool = False  # whether the field `timestamp` has milliseconds since 1970
    is_keyed: bool = False  # whether `id` is the record's key
    is_copy: bool = False  # whether the document is a row of a captured table or a view
    stamp: Stamp | None = None


def is_entry_list(schema: Schema, compact: bool) -> bool:
    """Return whether a map is written as a list of {"key": ..., "value": ...} instead of as an object."""
    return not compact or (schema.keys is not None and schema.keys.type != "string")


class Documents:
    """Encodes records as bulk actions. An action depends only on its record, so a retry produces the same action."""

    def __init__(self, settings: ElasticsearchSettings, *, is_copy: bool = False) -> None:
        # Copy the settings that are needed for each record, because plain attributes are faster to read.
        self._settings = settings
        self._is_stream = settings.is_stream
        self._is_dated = "${timestamp}" in settings.name_format
        self._is_copy = is_copy
        self._ignores_keys = False if is_copy else settings.ignores_keys
        self._nulls = settings.nulls_in_copies if is_copy else settings.nulls
        self._keyless = frozenset(settings.keyless_topics)
        if self._is_stream:
            self._kind = "create"
        elif settings.write_method == "upsert":
            self._kind = "update"
        else:
            self._kind = "index"
        self._generates_ids = settings.generates_ids and self._kind != "update"
        self._dots = settings.dot_replacement
        self._time_fields = ("@timestamp", *settings.time_fields)
        self._precise_times = PreciseTimes()
        # Bounded, because a transform may give each record a different topic.
        self._cached_name = lru_cache(10_000)(self._name)
        # Keeps document ids unique if a topic is recreated. Maps each topic to a suffix from its topic id. The suffix
        # is added to ids that are made from offsets.
        self.id_ends: Mapping[str, str] = {}

    def use_topic_ids(self, topic_ids: Mapping[str, str]) -> None:
        """Make offset-based document ids include the topic's id, if the settings ask for that.

        A recreated topic repeats its offsets, and its records must not replace the old documents.
        """
        if self._settings.has_topic_id:
            self.id_ends = {topic: f"+{topic_id[:_TOPIC_ID_CHARACTERS]}" for topic, topic_id in topic_ids.items()}

    def encode(self, record: SinkRecord, part: int, epoch: int = 0) -> tuple[bytes, Action] | None:
        """Return a record's lines for a bulk request and its action, or None for a tombstone to ignore.

        `epoch` is the record's leader epoch if it was produced after a restore or a promotion, and otherwise 0.
        Raise Invalid or ConversionFailed for a bad record.
        """
        value = record.value
        settings = self._settings
        if isinstance(value, msgspec.Raw):
            value = msgspec.json.decode(value)
        is_keyed = self.is_keyed(record)
        if value is None:
            if self._nulls == "fail":
                raise Invalid("its value is null; set behavior.on.null.values to ignore or delete")
            if self._nulls == "ignore" or record.key is None or not is_keyed:
                return None
            return self.deletion(record, epoch)
        if not isinstance(value, dict):
            raise Invalid("its value is not an object; use a converter that reads objects, or the transform HoistField")
        value = self._with_readable_times(record, value)
        schema = record.value_schema
        if schema is not None and not (settings.ignores_schemas or record.topic in settings.schemaless_topics):
            mapped = schema
            document = _for_mapping(value, schema, settings.compact_maps)
        else:
            mapped = None
            document = value
        if self._is_stream:
            document = {**document, "@timestamp": self._stream_time(record, value)}
        if self._dots is not None:
            document = _without_dots(document, self._dots)
        if self._generates_ids:
            name = None
            is_keyed = False
        else:
            name = _key_id(record.key) if is_keyed else self._offset_id(record, part, epoch)
        has_millis = _is_millis(value.get("timestamp"))
        action = Action(self._kind, self._index(record, value), name, mapped, has_millis, is_keyed, self._is_copy)
        source = json_line(document, schema)
        if self._kind == "update":
            source = b'{"doc":%b,"doc_as_upsert":true}' % source
        return b"%b\n%b" % (self._action_line(action, record, epoch), source), action

    def deletion(self, record: SinkRecord, epoch: int) -> tuple[bytes, Action]:
        """Return the line and the action that delete the document with the record's key."""
        action = Action("delete", self._index(record, {}), _key_id(record.key), is_keyed=True, is_copy=self._is_copy)
        return self._action_line(action, record, epoch), action

    def captured_row(self, record: SinkRecord, stamp: Stamp, *, is_partial: bool = False) -> tuple[bytes, Action]:
        """Return the lines and the action that write a row of a captured table, or delete it if the value is null.

        A partial row is merged into its document. Such an update raises the version by itself, so that the version
        could overtake the offsets. These actions therefore have no version, and rely on their order.
        """
        schema = record.value_schema
        if self._settings.ignores_schemas or record.topic in self._settings.schemaless_topics:
            schema = None
        kind = "update" if is_partial else self._kind
        kind = "delete" if record.value is None else kind
        action = Action(kind, self.index_of(record.topic), _key_id(record.key), schema, is_copy=True, stamp=stamp)
        line = self._action_line(action, record, 0)
        if record.value is None:
            return line, action
        document = _for_mapping(record.value, schema, self._settings.compact_maps)
        if self._dots is not None:
            document = _without_dots(document, self._dots)
        content = {"doc": document, "doc_as_upsert": True} if kind == "update" else document
        try:
            return b"%b\n%b" % (line, _ROW_ENCODER.encode(content)), action
        except TypeError as error:
            raise Invalid(f"its row cannot be written as JSON: {error}") from None

    def index_of(self, topic: str) -> str:
        """Return a topic's index, if its name has no time. Raise Invalid if the settings give the topic no index."""
        return self._cached_name(topic)

    def _with_readable_times(self, record: SinkRecord, value: dict[str, Any]) -> dict[str, Any]:
        """Rewrite a log record's time fields as ISO 8601 in UTC, keeping all their digits.

        The log parsers leave such fields in the log line's original format, which the cluster could reject or misread.
        """
        for field in self._time_fields:
            text = value.get(field)
            if type(text) is not str or field == "timestamp" or _ZONED_ISO.fullmatch(text):
                continue
            is_parsed = has_log_fields(value) or is_log_record(record)
            if is_parsed and (instant := self._precise_times.instant(text, _millis(value.get("timestamp")))):
                millis, finer_digits = instant
                value = value | {field: f"{ISO_TIMESTAMP.format(millis).removesuffix('Z')}{finer_digits}Z"}
        return value

    def is_keyed(self, record: SinkRecord) -> bool:
        """Return whether the record's key is used as its document id."""
        if self._ignores_keys or record.topic in self._keyless:
            return False
        if self._ignores_keys is False:
            return True
        # By default, keys are not used for data streams or logs, because records would be lost. A data stream keeps
        # only the first document with an id, and many log records share one key.
        key, value = record.key, record.value
        if key is None or self._is_stream or (isinstance(value, dict) and value.keys() >= _LOG_FIELDS):
            return False
        return not is_log_line(key, value, record.headers)

    def _offset_id(self, record: SinkRecord, part: int, epoch: int) -> str:
        """Return a document id made from the record's topic, partition and offset."""
        topic = record.original_topic or record.topic
        name = f"{topic}+{record.partition}+{record.offset}{self.id_ends.get(topic, '')}"
        name = f"{name}+e{epoch}" if epoch else name
        return f"{name}+{part}" if part else name

    def _action_line(self, action: Action, record: SinkRecord, epoch: int) -> bytes:
        """Return the bulk request's action line, with the index, the id and any version."""
        fields: dict[str, Any] = {"_index": action.index}
        if action.id is not None:
            fields["_id"] = action.id
        if action.kind == "update":
            fields["retry_on_conflict"] = 3
        elif action.is_keyed and self._kind == "index" and self._settings.has_versions:
            if header := self._settings.version_header:
                fields |= {"version": _version(record, header), "version_type": "external"}
            # Allow an equal version. It occurs in a retry, and if a transform splits one message into several records.
            else:
                fields |= {"version": epoch * _VERSIONS_PER_EPOCH + record.offset, "version_type": "external_gte"}
        return msgspec.json.encode({action.kind: fields})

    def _index(self, record: SinkRecord, value: Mapping[str, Any]) -> str:
        """Return the name of the Elasticsearch index for a record."""
        name = self._cached_name(record.topic)
        if self._is_dated:
            return name.replace("${timestamp}", self._settings.format_time(_time(record, value)).lower())
        return name

    def _name(self, topic: str) -> str:
        """Return the index or data stream for a topic. `${timestamp}` is not yet replaced."""
        if resources := self._settings.resources:
            if topic not in resources:
                raise Invalid(f"topic.to.external.resource.mapping has no entry for the topic {topic}")
            return resources[topic]
        name = self._settings.name_format.replace("${topic}", topic).lower()
        name = name[1:] if name.startswith(("-", "_")) else name  # as Confluent's connector does
        return name.replace(".", "dot") if name in (".", "..") else name[:_NAME_BYTES]

    def _stream_time(self, record: SinkRecord, value: Mapping[str, Any]) -> Any:
        """Return the value of `@timestamp` for a document in a data stream."""
        fields = self._settings.time_fields
        for field in fields or ("@timestamp",):
            if (time := value.get(field)) is not None:
                return ISO_TIMESTAMP.format(time) if _is_millis(time) else _iso(time)
        if fields:
            raise Invalid(f"the record has none of the fields in data.stream.timestamp.field={','.join(fields)}")
        return ISO_TIMESTAMP.format(_time(record, value))


def _is_millis(value: Any) -> bool:
    return type(value) is int and value in _MILLIS


def _iso(value: Any) -> Any:
    return value.isoformat() if isinstance(value, date) else value


def _millis(time: Any) -> int | None:
    """Convert a number, ISO 8601 text or datetime to milliseconds since 1970, or return None."""
    if _is_millis(time):
        return int(time)
    if isinstance(time, str) and time[4:5] == "-":
        try:
            time = datetime.fromisoformat(time)
        except ValueError:
            return None
    return millis_of(time if time.tzinfo else time.replace(tzinfo=UTC)) if isinstance(time, datetime) else None


def _time(record: SinkRecord, value: Mapping[str, Any]) -> int:
    """Return a document's time in ms, from its fields or else from the Kafka record.

    The clock is never used, because it would differ in a retry.
    """
    for field in ("@timestamp", "timestamp"):
        if (millis := _millis(value.get(field))) is not None:
            return millis
    if record.timestamp < 0:
        raise Invalid("neither the record nor its value has a timestamp")
    return record.timestamp


def _key_id(key: Any) -> str:
    if key is None or key == "":
        raise Invalid("the record has no key for the document's id; set key.ignore=true")
    if type(key) not in (str, int):
        raise Invalid("its key is not a string or integer; take a field with ExtractField$Key, or set key.ignore=true")
    name = str(key)
    if len(name.encode()) > _ID_BYTES:
        raise Invalid(f"its key is longer than the {_ID_BYTES} bytes allowed for a document's id")
    return name


def _version(record: SinkRecord, header: str) -> int:
    text = dict(record.headers).get(header)
    if text is None or not _VERSION.fullmatch(text) or int(text) >= 1 << 63:
        raise Invalid(f"its header {header} is missing, or is not a version number")
    return int(text)


def _for_mapping(value: Any, schema: Schema | None, compact: bool, *, is_root: bool = True) -> Any:
    """Convert the dates and maps in a value to the form that Elasticsearch's index mapping expects."""
    if schema is None or value is None:
        return value

    def inner(item: Any, of: Schema | None) -> Any:
        return _for_mapping(item, of, compact, is_root=False)

    if schema.type == "date":
        return _iso(value)  # Send ISO text, because Elasticsearch would read a number of days as milliseconds.
    if isinstance(value, list):
        return [inner(item, schema.items) for item in value]
    if not isinstance(value, dict):
        return value
    if schema.type == "map" and is_entry_list(schema, compact) and not is_root:
        return [{"key": inner(key, schema.keys), "value": inner(item, schema.items)} for key, item in value.items()]
    return {name: inner(item, schema.fields.get(name, schema.items)) for name, item in value.items()}


def _without_dots(value: Any, replacement: str) -> Any:
    """Replace the dots in all field names, at any depth. A new name that is taken gets a "_" suffix."""
    if isinstance(value, list):
        return [_without_dots(item, replacement) for item in value]
    if not isinstance(value, dict):
        return value
    result: dict[Any, Any] = {}
    for name, item in value.items():
        new = name
        if isinstance(name, str) and "." in name:
            new = name.replace(".", replacement)
            while new in value or new in result:
                new += "_"
        result[new] = _without_dots(item, replacement)
    return result
