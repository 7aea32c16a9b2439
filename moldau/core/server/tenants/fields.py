"""The kinds of message fields, and the functions that map whole messages by them.

Every string, bytes and UUID field needs a kind. It follows from the field's entity type or name, or is declared.
Messages are copied as far as they change, because responses may be cached or share lists with the broker's state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from copy import copy
from typing import Any, NamedTuple, TypeVar

from msgspec.structs import force_setattr

from moldau.core.protocol.schema import FieldSpec, schema_of
from moldau.core.server.tenants.scope import TenantScope, fitting

T = TypeVar("T")

# Called with the scope, a value that is not null, and the unmapped struct that holds it.
Convert = Callable[[TenantScope, Any, Any], Any]
# Maps a message or struct. Returns None if the tenant must not see it.
MessageMapper = Callable[[TenantScope, Any], Any]


class FieldKind(NamedTuple):
    """`inward` maps a request's value and may raise KafkaError to reject the request. `outward` maps a response's.

    If `outward` returns None, the value is removed from its list, or else the struct that holds it from its own.
    """

    inward: Convert
    outward: Convert


def _same(_scope: TenantScope, value: Any, _holder: Any) -> Any:
    return value


PLAIN = FieldKind(_same, _same)  # holds no name
TOPIC = FieldKind(
    lambda scope, name, _: scope.stored_topic(name),
    lambda scope, name, _: name and scope.own_topic(name),  # empty next to an unknown topic id
)
TOPIC_ID = FieldKind(lambda scope, id, _: scope.stored_topic_id(id), lambda scope, id, _: scope.own_topic_id(id))
GROUP = FieldKind(
    lambda scope, name, _: fitting(scope.tenant.stored_name(name)), lambda scope, name, _: scope.tenant.own_name(name)
)
TRANSACTIONAL_ID = GROUP
USER = FieldKind(
    lambda scope, name, _: fitting(scope.tenant.stored_user(name)), lambda scope, name, _: scope.tenant.own_user(name)
)
PRINCIPAL = FieldKind(
    lambda scope, name, _: fitting(scope.tenant.stored_principal(name)),
    lambda scope, name, _: scope.tenant.own_principal(name),
)
TEXT = FieldKind(_same, lambda scope, text, _: scope.own_text(text))
CLUSTER_ID = FieldKind(_same, lambda scope, _id, _: scope.tenant.id)


def depending_on(sibling: str, kinds: Mapping[Any, FieldKind], otherwise: FieldKind) -> FieldKind:
    """A field whose kind depends on the value of another field of the same struct."""
    return FieldKind(
        lambda scope, value, holder: kinds.get(getattr(holder, sibling), otherwise).inward(scope, value, holder),
        lambda scope, value, holder: kinds.get(getattr(holder, sibling), otherwise).outward(scope, value, holder),
    )


def changed(message: T, **values: Any) -> T:
    """A shallow copy of a message or struct with other values."""
    result = copy(message)
    for name, value in values.items():
        force_setattr(result, name, value)
    return result


_TEXTUAL = frozenset({"string", "bytes", "uuid"})
_BY_ENTITY = {"topicName": TOPIC, "groupId": GROUP, "transactionalId": TRANSACTIONAL_ID}
_BY_NAME = {"topic_id": TOPIC_ID, "error_message": TEXT, "cluster_id": CLUSTER_ID}


def textual_fields(message: type[Any], above: str = "") -> Iterator[tuple[str, FieldSpec]]:
    """The fields that need a kind, in any version, with their paths: `topics.name`."""
    for field in schema_of(message).fields:
        item = field.item or field
        if item.struct is not None:
            yield from textual_fields(item.struct, f"{above}{field.name}.")
        elif item.type in _TEXTUAL:
            yield above + field.name, field


def derived_kind(field: FieldSpec) -> FieldKind | None:
    """The kind that needs no declaration."""
    entity = field.entity or (field.item or field).entity
    return _BY_ENTITY.get(entity or "") or _BY_NAME.get(field.name)


def message_mapper(
    message: type[Any], version: int, kinds: Mapping[str, FieldKind], *, inward: bool, above: str = ""
) -> MessageMapper | None:
    """The mapper of one version, given the kinds by path; None if there is nothing to map."""
    steps: list[tuple[str, bool, Convert]] = []
    for field in schema_of(message).fields:
        if not field.versions.covers(version):
            continue
        item, path = field.item or field, above + field.name
        if item.struct is not None:
            inner = message_mapper(item.struct, version, kinds, inward=inward, above=f"{path}.")
            if inner is not None:
                steps.append((field.name, False, _nested(inner, many=field.item is not None)))
        elif item.type in _TEXTUAL:
            convert = kinds[path].inward if inward else kinds[path].outward
            if convert is not _same:
                steps.append((field.name, field.item is None, convert if field.item is None else _each(convert)))
    return _struct_mapper(tuple(steps)) if steps else None


def _nested(inner: MessageMapper, *, many: bool) -> Convert:
    if many:
        return lambda scope, rows, _: [mapped for row in rows if (mapped := inner(scope, row)) is not None]
    return lambda scope, row, _: inner(scope, row)


def _each(convert: Convert) -> Convert:
    return lambda scope, values, holder: [
        mapped for value in values if (mapped := convert(scope, value, holder)) is not None
    ]


def _struct_mapper(steps: tuple[tuple[str, bool, Convert], ...]) -> MessageMapper:
    def mapped(scope: TenantScope, given: Any) -> Any:
        result = given
        for name, identifies, convert in steps:
            value = getattr(given, name)
            if value is None:
                continue
            converted = convert(scope, value, given)
            if converted is not value:
                if converted is None and identifies:
                    return None
                if result is given:
                    result = given.__copy__()
                force_setattr(result, name, converted)
        return result

    return mapped
