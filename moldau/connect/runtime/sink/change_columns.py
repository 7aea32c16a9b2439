"""Decodes change events into the columns of a `ChangeRun`. The events are plain JSON with the header `moldau.types`.

This module accepts only events that the converters and `RestoredTypes` would decode to the same values. It rejects no
record: all other messages are decoded as normal records.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache, lru_cache, partial
from itertools import chain, compress, groupby
from operator import attrgetter, not_
from typing import Any, Literal

import msgspec
from confluent_kafka import Message

from moldau.client.consumer.headers import Headers, headers_of
from moldau.connect.change_runs import SOURCE_NAMES, BatchPart, ChangeRun, Columns
from moldau.connect.converters.typed_values import MISMATCH, typed_reader
from moldau.connect.converters.types_header import BINARY_HEADER, unpack_types
from moldau.connect.json_numbers import exact_number
from moldau.connect.records import Schema, SinkRecord
from moldau.serialization.changes.headers import TYPES_HEADER
from moldau.serialization.changes.placeholder import PLACEHOLDER, Placeholder
from moldau.serialization.changes.snapshot_marks import RENAMES_HEADER, SNAPSHOT_HEADER

_Decode = Callable[[Sequence[Message], Sequence[Headers]], list[SinkRecord]]

# The minimum number of events to write from columns. Each such run of events needs its own SQL statements, which cost
# more than a shorter run would save.
_RUN_MESSAGES_MIN = 200
_LEADING_MESSAGES_MAX = 20  # how many messages are searched for an event with a complete row, which can begin a run
# The prefixes of the headers that describe a table or a connector. Any other header may change a single row.
_TABLE_HEADERS = ("__debezium.context.", TYPES_HEADER, BINARY_HEADER, SNAPSHOT_HEADER, RENAMES_HEADER)
# The types whose JSON values need no conversion, so the decoder can check them.
_PLAIN_TYPES: dict[str, Any] = {"boolean": bool, "string": str, "int8": int, "int16": int, "int32": int, "int64": int}

_omitted_fields = Placeholder(PLACEHOLDER).fields


def share_headers(messages: Sequence[Message]) -> None:
    """Make consecutive messages with equal headers share one list of headers. The list must not be changed later.

    The duplicate lists are freed at once, which saves most of the work of the allocator and the garbage collector.
    """
    shared: Any = None
    for message in messages:
        if (own := headers_of(message)) and own == shared:
            message.set_headers(shared)
        else:
            shared = own


def batch_parts(
    messages: Sequence[Message], headers: Sequence[Headers], decode: _Decode, without_runs: set[str]
) -> list[BatchPart]:
    """Decode a batch into normal records and runs of change events, keeping the order of the messages.

    A run is a sequence of similar change events, stored as columns. `decode` turns messages into normal records, and
    may raise ConversionFailed. The topics in `without_runs` get only normal records.
    """
    parts: list[BatchPart] = []
    end = decoded_end = 0
    for place, group in groupby(zip(map(Message.topic, messages), map(Message.partition, messages), strict=True)):
        start, end = end, end + sum(map(bool, group))
        for span, run in () if place[0] in without_runs else _runs(messages, headers, slice(start, end), decode):
            before, decoded_end = slice(decoded_end, span.start), span.stop
            parts.append(([*decode(messages[before], headers[before]), run.first], run))
    return [*parts, (decode(messages[decoded_end:], headers[decoded_end:]), None)]


def _runs(
    messages: Sequence[Message], headers: Sequence[Headers], span: slice, decode: _Decode
) -> Iterator[tuple[slice, ChangeRun]]:
    """Find sequences of similar change events (runs) in `messages[span]`. Yield each run with its slice.

    The messages are from one partition. If one of them does not fit into a run, the slice is halved, and each half is
    tried separately.
    """
    for start in range(span.start, span.stop - _RUN_MESSAGES_MIN + 1)[:_LEADING_MESSAGES_MAX]:
        (first,) = decode([messages[start]], [headers[start]])
        row = first.value.get("after") if first.untyped_rows else None
        if row and isinstance(row, dict) and first.key_schema and not _omitted_fields(row):
            try:
                run = _run(first, messages[start + 1 : span.stop], headers[start + 1 : span.stop], decode)
            except MISMATCH:
                middle = (start + span.stop) // 2
                yield from _runs(messages, headers, slice(start, middle), decode)
                yield from _runs(messages, headers, slice(middle, span.stop), decode)
            else:
                yield slice(start, span.stop), run
            return


def _run(first: SinkRecord, messages: Sequence[Message], headers: Sequence[Headers], decode: _Decode) -> ChangeRun:
    """Decode the messages after the event `first` into columns. Raise a `MISMATCH` error if a message is unusual."""
    keys: list[Any] = list(map(Message.key, messages))
    values: list[Any] = list(map(Message.value, messages))
    tombstones = list(compress(range(len(values)), map(not_, values)))
    # Do the cheap checks before decoding. After a failed check, the caller tries each half of the messages again, so
    # any decoding would be wasted.
    _require(all(keys) and all(name.startswith(_TABLE_HEADERS) for name, _ in first.headers))
    for index in tombstones:
        _require(index and values[index - 1] and values[index] is None and keys[index] == keys[index - 1])
        _require(headers[index] == headers[tombstones[0]])
    _require(list(compress(headers, values)).count(first.headers) + len(tombstones) == len(values))
    source = tuple((name, first.value["source"].get(name)) for name in SOURCE_NAMES)
    key_schema, value_schema, decode_key, decode_event = _decoders(dict(first.headers)[TYPES_HEADER], source)
    _require((key_schema, value_schema) == (first.key_schema, first.value_schema))
    # Keep only three fields of each event. Freeing the other fields is much faster while they are in the CPU's cache.
    kept = list(chain.from_iterable(map(attrgetter("op", "before", "after"), map(decode_event, filter(None, values)))))
    operations, old_rows, rows = kept[::3], kept[1::3], kept[2::3]
    has_row = [operation != "d" for operation in operations]
    _require(list(map(bool, rows)) == has_row)
    # Each tombstone must follow a delete event.
    _require(not any(has_row[index - 1 - earlier] for earlier, index in enumerate(tombstones)))
    # A tombstone must have the same headers as the first event, except for the value's type in the types header.
    for index in tombstones[:1]:
        _require(decode([messages[index]], [headers[index]])[0].key_schema == key_schema)
        _require(dict(headers[index]) | {TYPES_HEADER: None} == dict(first.headers) | {TYPES_HEADER: None})
    key_columns = _columns(key_schema, map(decode_key, compress(keys, values)))
    _require(key_columns and not any(None in column for column in key_columns.values()))
    _columns(value_schema.fields["before"], filter(None, old_rows))  # only checks the types
    row_columns = _columns(value_schema.fields["after"], filter(None, rows))
    is_update = [operation == "u" for operation in compress(operations, has_row)]
    return ChangeRun(first, has_row, is_update, key_columns, row_columns, cache(partial(decode, messages, headers)))


def _require(condition: object) -> None:
    if not condition:
        raise ValueError("the messages are not a run of ordinary change events")


def _columns(schema: Schema, objects: Iterable[Any]) -> Columns:
    """Turn instances of a class from `_struct_class` into columns whose values have the schema's types."""
    columns, cells = {}, list(chain.from_iterable(map(msgspec.structs.astuple, objects)))
    for index, (name, field) in enumerate(schema.fields.items()):
        values = cells[index :: len(schema.fields)]
        columns[name] = values if field.type in _PLAIN_TYPES else list(map(typed_reader(field), values))
    return columns


@lru_cache(1000)
def _decoders(
    types_header: bytes, source: tuple[tuple[str, Any], ...]
) -> tuple[Schema, Schema, Callable[[bytes], Any], Callable[[bytes], Any]]:
    """Return the key and value schemas in a types header, and a JSON decoder for each schema.

    The value's decoder accepts only change events whose field `source` has the given names and values.
    """
    key, value = (schema or Schema("struct") for schema in unpack_types(types_header))
    literal: Any = Literal
    types = {name: _struct_class(value.fields[name], {}) | None for name in ("before", "after", "transaction")}
    types["source"] = _struct_class(value.fields["source"], {name: literal[text] for name, text in source})
    event = _struct_class(value, types | {"op": Literal["c", "r", "u", "d"]})
    decoder = partial(msgspec.json.Decoder, float_hook=exact_number)
    return key, value, decoder(_struct_class(key, {})).decode, decoder(event).decode


def _struct_class(schema: Schema, types: Mapping[str, Any]) -> Any:
    """Return a msgspec class for JSON objects that have exactly the schema's fields.

    A field in `types` gets that type, and keeps its name. Any other field becomes the attribute `field_INDEX`, because
    its name may not be a Python identifier.
    """
    names = {name if name in types else f"field_{index}": name for index, name in enumerate(schema.fields)}
    plain = {name: _PLAIN_TYPES.get(field.type, Any) | None for name, field in schema.fields.items()}
    fields = [(attribute, types.get(name, plain[name])) for attribute, name in names.items()]
    return msgspec.defstruct("Decoded", fields, rename=names, forbid_unknown_fields=True, gc=False)
