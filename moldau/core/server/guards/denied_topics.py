"""Removes unauthorized topics from a request and adds their error rows to the response.

The code works for any message type. It finds the topics in the message's schema, as the array whose entries have a
field of entity type `topicName`. An error row repeats the topic's name, id and partitions.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from moldau.core.base.errors import ErrorCode, InvariantBroken
from moldau.core.protocol.schema import FieldSpec, cache_by_type, schema_of
from moldau.core.server.dispatch.context import RequestContext

PARTITION_FIELDS = ("partition_index", "partition", "index", "partition_id")


class TopicFields(NamedTuple):
    """Describes where a message type keeps its topics.

    `array` names the field that lists the topics, and `struct` is the type of its entries. `name` and `parts` are an
    entry's fields for the topic name and the partitions. `has_id` says whether entries have a topic id.
    """

    array: str
    struct: type[Any]
    name: str
    has_id: bool
    parts: FieldSpec | None


@cache_by_type
def topic_fields(message: type) -> TopicFields:
    """Find the fields that hold a message type's topics. Raise InvariantBroken if there are none."""
    for field in schema_of(message).fields:
        struct = field.item.struct if field.item is not None else None
        if struct is None:
            continue
        fields = schema_of(struct).fields
        name = next((member.name for member in fields if member.entity == "topicName"), None)
        if name is None:
            continue
        parts = next((member for member in fields if member.item is not None and not member.entity), None)
        return TopicFields(field.name, struct, name, any(member.name == "topic_id" for member in fields), parts)
    raise InvariantBroken(f"{message.__name__} has no topics")


def topic_name_of(ctx: RequestContext, row: Any, place: TopicFields) -> str | None:
    """Return the topic name of a request entry, or None if its topic id is unknown."""
    name: str | None = getattr(row, place.name)
    if not name and place.has_id:
        image = ctx.image.topics_by_id.get(row.topic_id)
        return None if image is None else image.name
    return name


def remove_denied_topics(ctx: RequestContext, holder: Any, allowed: Callable[[str], bool]) -> list[Any]:
    """Remove the unauthorized topics from `holder` and return them. Topics with unknown ids are not removed."""
    place = topic_fields(type(holder))
    rows = getattr(holder, place.array)
    kept: list[Any] = []
    refused: list[Any] = []
    for row in rows or ():
        name = topic_name_of(ctx, row, place)
        (kept if name is None or allowed(name) else refused).append(row)
    if refused:
        setattr(holder, place.array, kept)
    return refused


def add_denied_topics(holder: Any, asked: type[Any], rows: list[Any], code: ErrorCode, **values: Any) -> None:
    """Add an error entry to `holder` for each topic in `rows`.

    `holder` is a response or one of its groups. `rows` were removed from a request of type `asked`. `values` are
    further fields to set next to each error code.
    """
    source, target = topic_fields(asked), topic_fields(type(holder))
    answers = getattr(holder, target.array)
    for row in rows:
        answer = target.struct()
        setattr(answer, target.name, getattr(row, source.name))
        if source.has_id and target.has_id:
            answer.topic_id = row.topic_id
        if target.parts is None or "error_code" in _names(target.struct):
            _fill(answer, code, values)
        else:
            assert target.parts.item is not None
            assert target.parts.item.struct is not None
            parts = getattr(answer, target.parts.name)
            for index in _indexes(row, source):
                part = target.parts.item.struct()
                setattr(part, _index_field(target.parts.item.struct), index)
                _fill(part, code, values)
                parts.append(part)
        answers.append(answer)


def _fill(answer: Any, code: ErrorCode, values: dict[str, Any]) -> None:
    """Set the error code and the extra fields `values` on a response entry."""
    answer.error_code = code
    for name, value in values.items():
        setattr(answer, name, value)


def _indexes(row: Any, place: TopicFields) -> list[int]:
    """Return the partition indexes in one topic entry of a request."""
    assert place.parts is not None
    assert place.parts.item is not None
    parts = getattr(row, place.parts.name)
    struct = place.parts.item.struct
    return parts if struct is None else [getattr(part, _index_field(struct)) for part in parts]


def _index_field(struct: type[Any]) -> str:
    return next(name for name in PARTITION_FIELDS if name in _names(struct))


def _names(struct: type[Any]) -> frozenset[str]:
    return frozenset(field.name for field in schema_of(struct).fields)
