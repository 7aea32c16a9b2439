"""Seeded settings and records for each of Kafka Connect's and Debezium's transforms."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Any

from msgspec import structs

from moldau.connect import Schema
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.transforms.java.date_format import DateFormat

Case = dict[str, Any]  # type, settings, records
KAFKA = "org.apache.kafka.connect.transforms."

_WRITER = JsonConverter({})
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_NAMES = ("a", "b", "c", "d.e", "ü")
_TOPICS = ("orders", "shop.public.orders", "shop.shard_12.users", "a-b", "A1")
_TEXTS = (
    "",
    "x",
    "true",
    "TRUE",
    "0",
    "-7",
    "+12",
    "300",
    "70000",
    "9223372036854775808",
    " 5",
    "1.5",
    "1e3",
    " 2.5f ",
    "NaN",
    "-Infinity",
    "1_0",
    "inf",
    'é"\\',
    ".5",
    "5.",
    "1e60",
    "٣",
)
_FLOATS = (0.0, 0.1, -0.5, 1.5, 300.75, -70000.5, 1.0e7, 1.25e-4, 3.0e10, -1.0e30)
_SCALARS = ("int8", "int16", "int32", "int64", "float", "double", "boolean", "string", "string", "bytes", "decimal")
_TIMES = ("date", "time", "timestamp")
_CASTS = ("int8", "int16", "int32", "INT64", "float32", "float64", "boolean", "string", "string")
_PATTERNS = (
    "yyyy-MM-dd",
    "yyyyMMdd",
    "yyyyMMddHHmmssSSS",
    "yyyy-MM-dd'T'HH:mm:ss.SSSXXX",
    "yyyy-MM-dd HH:mm:ss.SSSSSS",
    "dd/MMM/yyyy:HH:mm:ss Z",
    "EEE, d MMMM yy h:mm a z",
    "YYYY-ww-MM",
    "YYYY-'W'ww-u",
    "yyyy.DDD kk",
    "HH:mm",
    "G y M d K a X",
    "EEEE LLL d ''yy 'o''clock' {H} XX",
    "yyyy-MM-dd zzzz",
    "yyyy-qq",
    "yyyy-'MM",
    "yyMMdd",
)
_REWRITES = (
    ("(.*)", "x-$1"),
    (r"shop\.([^.]+)\.(.*)", "$2_$1"),
    (r"(?<db>\w+)\.(?<rest>.+)", "${rest}.${db}$0"),
    (".*", r"a\$b\\c"),
    ("(.*?)", "<$1>"),
    ("(a)(x)?-(b)", "$12$2$3"),
    (r"\Qshop.\E(\p{Lower}+).*", "$1"),
    ("(?i)a\\d", "$0$0"),
    ("o|orders", "O"),
    ("([\\p{Alpha}.]++)\\z", "$1-"),
    ("(", "x"),
    (r"(.*)_\d+(.*)", "$1$2"),
)


def _millis(random: Random) -> int:
    ranges = ((0, 2 * 10**12), (0, 2 * 10**12), (-(10**11), 10**9), (-6 * 10**13, 2 * 10**14))
    if random.random() < 0.2:  # around a new year, where week years differ
        return (
            int(datetime(random.randrange(1990, 2040), 1, 1, tzinfo=UTC).timestamp() + random.randint(-7, 7) * 86400)
            * 1000
        )
    return random.randrange(*random.choice(ranges))


def _schema(random: Random, depth: int = 0) -> Schema:
    kind: Any = random.choice((*_SCALARS, *_TIMES, *(("struct", "struct", "array", "map") if depth < 2 else ())))
    optional = random.random() < 0.5
    if kind == "struct":
        return structs.replace(_struct(random, depth + 1), optional=optional)
    if kind in ("array", "map"):
        return Schema(kind, optional, items=_schema(random, 2), keys=Schema("string") if kind == "map" else None)
    schema = Schema(kind, optional, scale=2 if kind == "decimal" else 0)
    if kind not in ("float", "decimal") and random.random() < 0.3:
        schema = structs.replace(schema, default=_value(random, structs.replace(schema, optional=False)))
    return structs.replace(schema, doc="text") if random.random() < 0.1 else schema


def _struct(random: Random, depth: int = 0) -> Schema:
    fields = {name: _schema(random, depth) for name in _NAMES if random.random() < (0.4 if depth else 0.9)}
    return Schema(
        "struct", random.random() < 0.3, random.choice((None, "shop.Row")), fields, version=random.choice((None, 2))
    )


def _value(random: Random, schema: Schema) -> Any:
    if schema.optional and random.random() < 0.2:
        return None
    if schema.type.startswith("int"):
        half = 1 << random.choice((4, int(schema.type[3:]))) - 1
        return random.randrange(-half, half)
    items = schema.items or schema
    at = _EPOCH + timedelta(milliseconds=_millis(random))
    makers: dict[str, Callable[[], Any]] = {
        "struct": lambda: {name: _value(random, each) for name, each in schema.fields.items()},
        "array": lambda: [_value(random, items) for _ in range(random.randrange(3))],
        "map": lambda: {"k": _value(random, items)},
        "float": lambda: random.choice(_FLOATS[:-2]),  # Java 17 prints large floats with needless digits
        "double": lambda: random.choice(_FLOATS),
        "boolean": lambda: random.random() < 0.5,
        "string": lambda: random.choice(_TEXTS),
        "bytes": lambda: random.randbytes(random.randrange(4)),
        "decimal": lambda: Decimal(random.randrange(-(10**14), 10**14) // 10 ** random.randrange(14)).scaleb(-2),
        "date": at.date,
        "time": at.time,
        "timestamp": lambda: at,
    }
    return makers[schema.type]()


def _written(value: Any, schema: Schema, *, keeps_schema: bool = True) -> str:
    written = json.loads(_WRITER.encode(value, schema) or b"")
    return json.dumps(written if keeps_schema else {**written, "schema": None})


def _data(random: Random, schema: Schema | None = None) -> str | None:
    if random.random() < 0.04:
        return None
    schema = schema or (_struct(random) if random.random() < 0.93 else _schema(random, 1))
    return _written(_value(random, schema), schema, keeps_schema=random.random() < 0.6)


def _record(random: Random, data: Callable[[], str | None]) -> dict[str, Any]:
    is_sink = random.random() < 0.6
    return {
        "topic": random.choice(_TOPICS),
        "partition": random.randrange(4) if is_sink or random.random() < 0.3 else None,
        "offset": random.randrange(10**10) if is_sink else None,
        "timestamp": abs(_millis(random)) if random.random() < 0.9 else None,
        "headers": [[random.choice(("h", "i")), "x"] for _ in range(random.randrange(3))],
        "key": data(),
        "value": data(),
    }


def _time_data(random: Random, settings: dict[str, str]) -> str | None:
    pattern = settings["format"]
    field = settings["field"]
    # After Java has parsed the name of a zone, it writes in that zone.
    zone = "GMT" if settings["target.type"] == "string" else "PDT"
    kind: Any = random.choice(("string", "string", "string", "int64", "int32", *_TIMES))
    schema = Schema(kind, optional=True)
    value = _value(random, schema)
    keeps_schema = kind == "timestamp" or random.random() < 0.6  # as seconds, its number is beyond the year 9999
    if kind == "int64":
        value = random.randrange(-(10**10), 10**11)
    elif kind == "string" and "q" not in pattern and pattern.count("'") % 2 == 0:
        value = DateFormat(pattern).format(random.randrange(0, 2 * 10**12))
        changes = (("Z", "+05:30"), ("Z", "-0800"), ("+0000", "-0330"), ("UTC", zone), ("UTC", "GMT+1:00"))
        old, new = random.choice((*changes, ("-0", "-"), ("-", "- "), ("1", "7"), ("Ma", "mA"), (":", ";")))
        value = value.replace(old, new, 1) + random.choice(("", "", "", " x"))
    if field:
        value = {"a": value, "b": None}
        schema = Schema("struct", fields={"a": schema, "b": Schema("int8", True, default=1)})
    return _written(value, schema, keeps_schema=keeps_schema)


def kafka_case(random: Random, name: str) -> Case:
    """`name` is an alias, with $Key or $Value where it has one."""
    pick = random.choice

    def names(most: int = 2) -> list[str]:
        return random.sample(_NAMES, random.randint(1, most))

    def some(**settings: str) -> dict[str, str]:
        return {key.replace("_", "."): value for key, value in settings.items() if random.random() < 0.5}

    kind = name.partition("$")[0]
    fields = names()
    regex, replacement = pick(_REWRITES)
    nulls = some(replace_null_with_default=pick(("true", "false")))
    paths = ("a", "b", "d.e", "a.b", "b.a.c", "`d.e`", "a.`d.e`", "`d.e`.a", "`a", "a.", "`a\\`.b`")
    literals = (*_TEXTS[:-1], "null", "007", "1.10", "1,2", "10:30", "2024-02-30", "v1.2", "a b", "1.0", "0.00001")
    literals += ("2024-01-02T03:04:05.006Z", "2024-01-02T00:00:00.000Z", "03:04:05.006Z", "[1,2]", "1.2.3", "-")
    settings = {
        "Cast": {"spec": pick((pick(_CASTS), "a:bytes", *[",".join(f"{each}:{pick(_CASTS)}" for each in fields)] * 6))},
        "DropHeaders": {"headers": pick(("h", "h,i", "x", ""))},
        "ExtractField": {"field": pick(paths), "field.syntax.version": pick(("V1", "V2", "v2"))},
        "Filter": {},
        "Flatten": some(delimiter=pick(("_", "", "::"))),
        "HeaderFrom": {
            "fields": ",".join(fields),
            "headers": pick(("h", *[",".join("hj"[: len(fields)])] * 5)),
            "operation": pick(("move", "copy")),
        },
        "HoistField": {"field": pick(_NAMES)},
        "InsertField": some(topic_field=pick(("t", "t!", "a")), partition_field=pick(("p", "p?", "p!")))
        | some(offset_field="o", timestamp_field=pick(("at", "at!")))
        | pick(({}, {"static.field": "s!", "static.value": "7"}, {"static.field": "s", "static.value": ""})),
        "InsertHeader": {"header": "h", "value.literal": pick(literals)},
        "MaskField": {"fields": ",".join(fields)} | some(replacement=pick(("***", "300", "-1.25", "1e2", ""))),
        "RegexRouter": {"regex": regex, "replacement": replacement},
        "ReplaceField": some(exclude=",".join(names()), include=",".join(names(4)))
        | some(renames=pick(("a:x", "a:b,b:a", "d.e:x,c:y", "a"))),
        "SetSchemaMetadata": some(schema_name="new.Name", schema_version="7"),
        "TimestampConverter": {"target.type": pick(("string", "string", "unix", "unix", "Date", "Time", "Timestamp"))}
        | {"format": pick(_PATTERNS), "field": pick(("", "a", "a", "a", "x"))}
        | some(unix_precision=pick(("seconds", "microseconds", "nanoseconds"))),
        "TimestampRouter": some(topic_format=pick(("${timestamp}.${topic}$1", "t")))
        | pick(({}, *[{"timestamp.format": pick((*_PATTERNS, "yyyy-MM-W-F"))}] * 9)),
        "ValueToKey": {"fields": ",".join(fields)},
        "HasHeaderKey": {"name": pick(("h", "H", ""))},
        "RecordIsTombstone": {},
        "TopicNameMatches": {"pattern": regex},
    }[kind]
    has_no_nulls = ("Flatten", "HoistField", "Filter", "HasHeaderKey", "RecordIsTombstone", "TopicNameMatches")
    if kind not in has_no_nulls and not kind.endswith(("Header", "Headers", "Router")):
        settings |= nulls

    def data() -> str | None:
        if kind == "TimestampConverter":
            return _time_data(random, settings)
        if kind == "Cast" and ":" not in settings["spec"]:
            schema = _schema(random, 1)  # Java cannot cast the default of a whole time
            return _data(random, structs.replace(schema, default=None) if schema.type in _TIMES else schema)
        return _data(random)

    records = [_record(random, data) for _ in range(5)]
    if kind == "SetSchemaMetadata":  # in sources, we infer the schema that Java's connectors would give
        records = [record | {"offset": 1, "partition": 0} for record in records]
    package = KAFKA + ("predicates." if kind in ("HasHeaderKey", "RecordIsTombstone", "TopicNameMatches") else "")
    return {"type": package + name, "settings": settings, "records": records}


def _json_document(random: Random, depth: int = 0) -> Any:
    kind = random.randrange(4) if depth else 0
    if kind == 0 and depth < 3:
        return {name: _json_document(random, depth + 1) for name in "abc" if random.random() < 0.7}
    if kind == 1 and depth < 3:
        return [_json_document(random, depth + 1) for _ in range(random.randrange(3))]
    return random.choice((None, 1, 1, 2**40, 2**70, 1.5, "x", "x", True))


def _change_event(random: Random, row: Schema, make_row: Callable[[], Any], topic: str) -> dict[str, Any]:
    text = Schema("string", optional=True)
    number = Schema("int64", optional=True)
    row = structs.replace(row, optional=True, name=f"{topic}.Value")
    source = {"connector": text, "table": Schema("string", default="t"), "ts_ms": number, "lsn": number}
    transaction = Schema("struct", True, "event.block", {"id": Schema("string"), "total_order": Schema("int64")})
    fields = {"before": row, "after": row, "source": Schema("struct", fields=source), "transaction": transaction}
    name = f"{topic}.Envelope" if random.random() < 0.93 else "io.debezium.connector.common.Heartbeat"
    schema = Schema("struct", name=name, fields={**fields, "op": Schema("string"), "ts_ms": number}, version=2)
    op = random.choice("cccrruddt")
    envelope = {
        "before": make_row() if op == "d" or (op == "u" and random.random() < 0.5) else None,
        "after": make_row() if op in "cru" else None,
        "source": {"connector": "postgresql", "table": "orders", "ts_ms": 5, "lsn": random.choice((None, 77))},
        "transaction": _value(random, transaction),
        "op": op,
        "ts_ms": random.randrange(10**12),
    }
    key = Schema(
        "struct", name=f"{topic}.Key", fields={"a": Schema("int32", True), "id": Schema("int32", True, default=4)}
    )
    return _record(random, lambda: None) | {
        "topic": topic,
        "headers": random.choice(([], [["gone", '["a","b"]']], [["gone", "[]"]])),
        "key": _written(_value(random, key), key) if random.random() < 0.9 else None,
        "value": _written(envelope, schema) if random.random() < 0.9 else None,
    }


_DEBEZIUM_TIMES = {
    **dict.fromkeys(("Timestamp", "MicroTimestamp", "NanoTimestamp", "MicroTime"), "int64"),
    **dict.fromkeys(("ZonedTimestamp", "ZonedTime"), "string"),
    "connect": "timestamp",
}


def _debezium_time(kind: str) -> Schema:
    return Schema(_DEBEZIUM_TIMES[kind], True, None if kind == "connect" else f"io.debezium.time.{kind}")


def _debezium_times(random: Random) -> dict[str, Any]:
    millis = random.randrange(-(10**11), 2 * 10**12)
    moment = _EPOCH + timedelta(milliseconds=millis)
    fraction = random.choice(("", ".5", ".120000", ".123456789"))
    return {
        "Timestamp": random.choice((millis, None)),
        "MicroTimestamp": millis * 1000 + 1,
        "NanoTimestamp": millis * 10**6 + 1,
        "MicroTime": 5,
        # Around a change of the clocks, Debezium gives the same instant with the other offset.
        "ZonedTimestamp": f"{moment:%Y}-{random.choice(('01', '07'))}-15T{moment:%H:%M:%S}{fraction}Z",
        "ZonedTime": f"{moment:%H:%M:%S}{fraction}Z",
        "connect": moment,
    }


def debezium_case(random: Random, name: str) -> Case:
    """`name` is a full type."""
    pick = random.choice

    def some(**settings: str) -> dict[str, str]:
        return {key.replace("_", "."): value for key, value in settings.items() if random.random() < 0.35}

    row, topic = structs.replace(_struct(random), optional=False), pick(_TOPICS)
    metadata = ("op", "table", "source.ts_ms", "ts_ms:at", "lsn", "id", "transaction.total_order:n", "missing")
    regex, replacement = pick(_REWRITES)

    def make_row() -> Any:
        if name.endswith("TimezoneConverter"):
            return _debezium_times(random)
        values = _value(random, row)
        if "payload" in values:
            texts = (None, "", " ", "text", "{", "[1]", *[json.dumps(_json_document(random))] * 12)
            values |= {"payload": pick(texts), "aggregatetype": topic, "at": pick((None, 1_700_000_000_123_456))}
        return values

    if name.endswith("ExtractNewRecordState"):
        modes = ("drop", "tombstone", "rewrite", "rewrite-with-tombstone", "delete-to-tombstone")
        row = structs.replace(row, fields={**row.fields, "to": Schema("string", True)})
        settings = {"delete.tombstone.handling.mode": pick(modes)} if random.random() < 0.9 else {}
        settings |= some(
            add_fields=",".join(random.sample(metadata, 3)),
            add_headers=",".join(random.sample(metadata, 3)),
            add_fields_prefix=pick(("", "m_")),
            add_headers_prefix="h.",
            route_by_field=pick(("to", "to", "to", "missing")),
            replace_null_with_default="false",
            drop_fields_header_name="gone",
            drop_fields_from_key="true",
            drop_fields_keep_schema_compatible="false",
        )
        if settings.get("delete.tombstone.handling.mode") == "delete-to-tombstone":
            settings.pop("drop.fields.header.name", None)  # Debezium fails on the missing schema
        # Moldau replaces a captured null only on request. Debezium does by default, and always when it drops fields.
        if settings.setdefault("replace.null.with.default", "true") == "false":
            settings.pop("drop.fields.header.name", None)
    elif name.endswith("ExtractChangedRecordState"):
        # Debezium compares arrays of bytes by identity, and reads a null as its default.
        kinds = ("boolean", "int8", "string", "double", "date")
        row = Schema("struct", fields={kind: Schema(kind, True) for kind in kinds})
        settings = {"header.changed.name": "changed"} | some(header_unchanged_name="same")
    elif name.endswith("TimezoneConverter"):
        row = Schema("struct", fields={kind: _debezium_time(kind) for kind in _DEBEZIUM_TIMES})
        rules = (f"topic:{topic}", f"topic:{topic}:Timestamp", "source:other,orders:after.ZonedTimestamp", "source:x")
        settings = {"converted.timezone": pick(("Europe/Prague", "Pacific/Easter", "+05:30", "UTC"))}
        if "-" not in topic:  # Debezium allows none in a rule
            settings |= some(**{pick(("include_list", "exclude_list")): pick(rules)})
    elif name.endswith("EventRouter"):
        text = Schema("string", True)
        columns = {"id": Schema("string"), "aggregatetype": text, "aggregateid": text, "payload": text}
        columns |= {"at": Schema("int64", True, "io.debezium.time.MicroTimestamp"), "n": Schema("int32", True)}
        row = structs.replace(row, fields={**row.fields, **columns})
        settings = some(
            table_field_event_key=pick(("id", "n")),
            table_field_event_id="a",
            table_field_event_timestamp=pick(("at", "at", "at", "id")),
            table_fields_additional_placement=pick(("a:header,n:partition", "b:envelope:x,c:header:y")),
            table_field_additional_missing="ignore",
            table_json_payload_null_behavior="optional_bytes",
            table_json_payload_empty_array_behavior="optional_string",
            table_op_invalid_behavior=pick(("error", "fatal")),
            route_tombstone_on_empty_payload="true",
        )
        # Debezium reuses the first schema of a version, which fails for payloads of different shapes.
        settings |= pick(({}, {"table.field.event.schema.version": "n"}, *[{"table.expand.json.payload": "true"}] * 3))
        settings |= pick(({}, {"route.topic.regex": regex, "route.topic.replacement": replacement}))
    else:
        settings = {"topic.regex": regex, "topic.replacement": replacement}
        settings |= pick(({}, {"key.field.regex": r"shop\.(.*)", "key.field.replacement": "$1"}))
        settings |= some(
            key_enforce_uniqueness="false",
            key_field_name=pick(("shard", "id")),
            schema_name_adjustment_mode=pick(("avro", "avro_unicode")),
        )
    records = [_change_event(random, row, make_row, topic) for _ in range(6)]
    if name.endswith("EventRouter"):  # Debezium's fails in sinks
        records = [record | {"offset": None} for record in records]
    return {"type": name, "settings": settings, "records": records}
