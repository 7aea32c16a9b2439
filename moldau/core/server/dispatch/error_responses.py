"""Builds a response that rejects a whole request, for any API and version.

The response is derived from the message declarations, so new APIs need no code here. The error goes into the outermost
`error_code` field that this API version has, except in Fetch and Metadata (see `_PER_KEY`). If that field is inside a
list, such as topics or groups, the list gets an entry for each requested item.

Forwarding, the audit log and fault injection use this to reject a request before its handler runs.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.protocol.api_spec import ApiSpec
from moldau.core.protocol.schema import FieldSpec, schema_of

FETCH = 1
METADATA = 3

# In these APIs, the top-level error concerns the fetch session or the cluster. Other errors belong on topics and
# partitions.
_PER_KEY = frozenset({FETCH, METADATA})
_FETCH_SESSION_ERRORS = frozenset(
    {
        ErrorCode.FETCH_SESSION_ID_NOT_FOUND,
        ErrorCode.INVALID_FETCH_SESSION_EPOCH,
        ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR,
        ErrorCode.INCONSISTENT_TOPIC_ID,
    }
)

# Field names that mean the same in requests and responses.
_SYNONYMS = (
    frozenset({"name", "topic", "topic_name"}),
    frozenset({"partition", "partition_index", "index", "partition_id"}),
    frozenset({"group_id", "group"}),
    frozenset({"user", "name"}),
)
CODES = ("error_code", "partition_error_code")
QUOTA_ENTITY_FIELD = "entity"  # the field that identifies a quota entry
# Fields that identify an entry, in order of priority.
_KEYS = (
    "group_id",
    "group",
    "name",
    "topic",
    "topic_name",
    "topic_id",
    "partition",
    "partition_index",
    "index",
    "partition_id",
    "partition_indexes",
    "partitions",
    "resource_name",
    "key",
    "coordinator_keys",
    "member_id",
    "transactional_id",
    "producer_id",
)
_KIND_OF_ENTITY = {"topicName": "topic", "groupId": "group", "transactionalId": "transactional_id"}
_KINDS = {
    **dict.fromkeys(("name", "topic", "topic_name", "topic_id"), "topic"),
    **dict.fromkeys(("partition", "partition_index", "index", "partition_id"), "partition"),
    **dict.fromkeys(("partition_indexes", "partitions"), "partition"),
    **dict.fromkeys(("group_id", "group"), "group"),
    **dict.fromkeys(("key", "coordinator_keys"), "key"),
}

# Fields that Kafka sets to -1 (unknown) next to an error.
_UNKNOWN = frozenset(
    {
        "base_offset",
        "committed_offset",
        "high_watermark",
        "low_watermark",
        "end_offset",
        "offset",
        "timestamp",
        "node_id",
        "port",
        "producer_id",
        "producer_epoch",
        "generation_id",
        "leader_id",
        "leader_epoch",
    }
)
_ECHOED_FIELDS = frozenset({*_KEYS, "resource_type", "group_instance_id", "session_id", "user"})


def error_response(api: ApiSpec, request: Any, version: int, code: ErrorCode, message: str | None = None) -> Any:
    """Build a response that rejects `request` with `code`. Return None if it has no place for an error."""
    inside = api.key in _PER_KEY and code not in _FETCH_SESSION_ERRORS and bool(request.topics)
    answer, placed = _error_struct(api.response, request, version, Refusal(code, message), inside=inside)
    return answer if placed else None


def _error_struct(cls: type[Any], asked: Any, version: int, why: Refusal, *, inside: bool = False) -> tuple[Any, bool]:
    """Build the response struct for one part of a request. Return it, and whether it carries the error.

    `inside` skips the struct's own error field, and puts the error in its lists instead.
    """
    answer = cls()
    fields = {field.name: field for field in schema_of(cls).fields if field.versions.covers(version)}
    _copy(answer, fields, asked)
    code = next((name for name in CODES if name in fields), None)
    if code is not None and not inside:
        setattr(answer, code, why.code)
        if "error_message" in fields:
            answer.error_message = why.message
        for name in fields.keys() & _UNKNOWN:
            if not getattr(answer, name):
                setattr(answer, name, -1)
        _set_empty_records(answer, fields)
        return answer, True
    placed = False
    for field in fields.values():
        entries = _entries(field, asked, version, why)
        if entries is not None:
            setattr(answer, field.name, entries)
            placed = placed or bool(entries)
    return answer, placed


def _entries(field: FieldSpec, asked: Any, version: int, why: Refusal) -> list[Any] | None:
    """Build a response list with an error for each requested item, or None if it cannot hold errors."""
    item = field.item
    if item is None or item.struct is None or not _has_error(item.struct, version):
        return None
    requested = _requested_items(asked, _kind_of_struct(item.struct, version), version)
    if requested is None:
        # The request does not list these items (log directories, for example), so return a single entry.
        return [_error_struct(item.struct, item.struct(), version, why)[0]]
    return [_entry(item.struct, key, version, why, is_struct=is_struct) for key, is_struct in requested]


def _requested_items(asked: Any, wanted: str, version: int) -> list[tuple[Any, bool]] | None:
    """Find a request's items of one kind, such as topics. Return None if it has no such list.

    Each item is paired with a flag that says whether it is a struct.

    `wanted` names the kind. It is empty if the response's entries have no identifying field, and are matched to the
    request's items only by position. In that case, a list of any kind is accepted.
    """
    items: list[tuple[Any, bool]] | None = None
    inside: list[Any] = []
    for source in schema_of(type(asked)).fields:
        if source.item is None or not source.versions.covers(version):
            continue
        is_struct = source.item.struct is not None
        kind = _kind_of_struct(source.item.struct, version) if is_struct else _kind(source)  # type: ignore[arg-type]
        values = getattr(asked, source.name) or []
        if kind == wanted or not wanted:
            items = (items or []) + [(value, is_struct) for value in values]
        elif is_struct:
            inside += values
    if items is None:
        deeper = [more for child in inside if (more := _requested_items(child, wanted, version)) is not None]
        return [item for nested in deeper for item in nested] if deeper else None
    return items


def _entry(cls: type[Any], asked: Any, version: int, why: Refusal, *, is_struct: bool) -> Any:
    """Build the error entry for one requested item, which is a struct or a plain key."""
    if is_struct:
        return _error_struct(cls, asked, version, why)[0]
    answer, _ = _error_struct(cls, cls(), version, why)
    setattr(answer, _key_field(cls, version), asked)
    return answer


def _copy(answer: Any, fields: dict[str, FieldSpec], asked: Any) -> None:
    """Copy the fields that the response echoes from the request."""
    scalars = {field.name for field in schema_of(type(asked)).fields if field.item is None and field.struct is None}
    for name, field in fields.items():
        if name == QUOTA_ENTITY_FIELD and field.item and field.item.struct and hasattr(asked, name):
            answer.entity = [field.item.struct(part.entity_type, part.entity_name) for part in asked.entity]
        if name not in _ECHOED_FIELDS or field.item is not None:
            continue
        for other in (name, *next((names for names in _SYNONYMS if name in names), ())):
            if other in scalars:
                setattr(answer, name, getattr(asked, other))
                break


def _set_empty_records(answer: Any, fields: dict[str, FieldSpec]) -> None:
    """Use empty records instead of null, which some clients reject."""
    for field in fields.values():
        if field.type == "records":
            setattr(answer, field.name, b"")


def _has_error(cls: type[Any], version: int) -> bool:
    """Return whether a struct, or a list nested in it, has an error code field in this version."""
    return any(
        field.name in CODES or (field.item and field.item.struct and _has_error(field.item.struct, version))
        for field in schema_of(cls).fields
        if field.versions.covers(version)
    )


def _key_field(cls: type[Any], version: int) -> str:
    """Return the name of a struct's key field, or "". The key field identifies the struct within a list."""
    names = {field.name for field in schema_of(cls).fields if field.versions.covers(version)}
    return next((name for name in _KEYS if name in names), "")


def _kind_of_struct(cls: type[Any], version: int) -> str:
    """Return what a struct's key identifies, such as "topic" or "partition"."""
    key = _key_field(cls, version)
    return _KINDS.get(key, key)


def _kind(field: FieldSpec) -> str:
    """Return the kind of resource in a protocol message's list of names or ids, such as "topic" or "partition"."""
    entity = field.entity or (field.item.entity if field.item is not None else None)
    if entity in _KIND_OF_ENTITY:
        return _KIND_OF_ENTITY[entity]
    return _KINDS.get(field.name, field.name)
