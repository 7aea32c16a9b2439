"""Removes unauthorized topics from a request and adds their error rows to the response.

Topics are found through the message declarations: an array of structs with a field of entity type topicName. An error
row repeats the topic's name, id and partitions.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from moldau.core.base.errors import ErrorCode, InvariantBroken
from moldau.core.protocol.schema import FieldSpec, cache_by_type, schema_of
from moldau.core.server.dispatch.context import RequestContext

PARTITION_FIELDS = ("partition_index", "partition", "index", "partition_id")


class TopicFields(NamedTuple):
    """Where a message has its topics: array field, row struct, name field, whether rows have ids, partitions field."""

    array: str
    struct: type[Any]
    name: str
    has_id: bool
    parts: FieldSpec | None


@cache_by_type
def topic_fields(message: type) -> TopicFields:
    """Where a message has its topics. Raises InvariantBroken for one that has none."""
    for field in schema_of(message).fields:
        struct = field.item.struct if field.item is not None else None
        if struct is None:
            continue
        fields = schema_of(struct).fields
        name = next((each.name for each in fields if each.entity == "topicName"), None)
        if name is None:
            continue
        parts = next((each for each in fields if each.item is not None and not each.entity), None)
        return TopicFields(field.name, struct, name, any(each.name == "topic_id" for each in fields), parts)
    raise InvariantBroken(f"{message.__name__} has no topics")


def topic_name_of(ctx: RequestContext, row: Any, place: TopicFields) -> str | None:
    """The name of a row's topic; None for an unknown topic id."""
    name: str | None = getattr(row, place.name)
    if not name and place.has_id:
        image = ctx.image.topics_by_id.get(row.topic_id)
        return None if image is None else image.name
    return name


def remove_denied_topics(ctx: RequestContext, holder: Any, allowed: Callable[[str], bool]) -> list[Any]:
    """Remove the unauthorized topics from `holder` and return them. Unknown topic ids stay."""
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
    """Add error rows to a response, or one of its groups, for topics removed from a request of type `asked`."""
    there, here = topic_fields(asked), topic_fields(type(holder))
    answers = getattr(holder, here.array)
    for row in rows:
        answer = here.struct()
        setattr(answer, here.name, getattr(row, there.name))
        if there.has_id and here.has_id:
            answer.topic_id = row.topic_id
        if here.parts is None or "error_code" in _names(here.struct):
            _fill(answer, code, values)
        else:
            assert here.parts.item is not None
            assert here.parts.item.struct is not None
            parts = getattr(answer, here.parts.name)
            for index in _indexes(row, there):
                part = here.parts.item.struct()
                setattr(part, _index_field(here.parts.item.struct), index)
                _fill(part, code, values)
                parts.append(part)
        answers.append(answer)


def _fill(answer: Any, code: ErrorCode, values: dict[str, Any]) -> None:
    answer.error_code = code
    for name, value in values.items():
        setattr(answer, name, value)


def _indexes(row: Any, place: TopicFields) -> list[int]:
    assert place.parts is not None
    assert place.parts.item is not None
    parts = getattr(row, place.parts.name)
    struct = place.parts.item.struct
    return parts if struct is None else [getattr(part, _index_field(struct)) for part in parts]


def _index_field(struct: type[Any]) -> str:
    return next(name for name in PARTITION_FIELDS if name in _names(struct))


def _names(struct: type[Any]) -> frozenset[str]:
    return frozenset(field.name for field in schema_of(struct).fields)
