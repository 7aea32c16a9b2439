"""Builds a response that rejects a whole request, for any API and version.

It works from the message declarations, so new APIs need no code here. The error goes into the outermost `error_code` of
the version; if that is inside a list (per topic, partition, group or resource), the list gets an entry for each
requested key. Used where a request is rejected before its handler runs: forwarding, the audit log, fault injection.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.protocol.api_keys import ApiSpec
from moldau.core.protocol.schema import FieldSpec, schema_of

FETCH, METADATA = 1, 3

# Their top-level error concerns the fetch session or the cluster; other errors belong on topics and partitions.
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
    *("group_id", "group", "name", "topic", "topic_name", "topic_id"),
    *("partition", "partition_index", "index", "partition_id", "partition_indexes", "partitions"),
    *("resource_name", "key", "coordinator_keys", "member_id", "transactional_id", "producer_id"),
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
        *("base_offset", "committed_offset", "high_watermark", "low_watermark", "end_offset", "offset", "timestamp"),
        *("node_id", "port", "producer_id", "producer_epoch", "generation_id", "leader_id", "leader_epoch"),
    }
)
_ECHOED_FIELDS = frozenset({*_KEYS, "resource_type", "group_instance_id", "session_id", "user"})


def error_response(api: ApiSpec, request: Any, version: int, code: ErrorCode, message: str | None = None) -> Any:
    """A response to `request` that carries only `code`; None if this version has no error field."""
    inside = api.key in _PER_KEY and code not in _FETCH_SESSION_ERRORS and bool(request.topics)
    answer, placed = _error_struct(api.response, request, version, Refusal(code, message), inside=inside)
    return answer if placed else None


def _error_struct(cls: type[Any], asked: Any, version: int, why: Refusal, *, inside: bool = False) -> tuple[Any, bool]:
    """Build a response struct for a part of the request. Also returns whether it carries the error.

    `inside`: skip the struct's own error field, and put the error in its lists.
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
    """One response list, with an entry for each requested key; None if its entries have no error field."""
    item = field.item
    if item is None or item.struct is None or not _has_error(item.struct, version):
        return None
    found = _requested_items(asked, _kind_of_struct(item.struct, version), version)
    if found is None:
        return [_error_struct(item.struct, item.struct(), version, why)[0]]  # keys not in the request (log directories)
    return [_entry(item.struct, each, version, why, is_struct=is_struct) for each, is_struct in found]


def _requested_items(asked: Any, wanted: str, version: int) -> list[tuple[Any, bool]] | None:
    """The requested items of one kind, each with whether it is a struct; None if the request has no such list.

    Response entries without a key are matched by position, so they answer every list.
    """
    found: list[tuple[Any, bool]] | None = None
    inside: list[Any] = []
    for source in schema_of(type(asked)).fields:
        if source.item is None or not source.versions.covers(version):
            continue
        is_struct = source.item.struct is not None
        kind = _kind_of_struct(source.item.struct, version) if is_struct else _kind(source)  # type: ignore[arg-type]
        given = getattr(asked, source.name) or []
        if kind == wanted or not wanted:
            found = (found or []) + [(each, is_struct) for each in given]
        elif is_struct:
            inside += given
    if found is None:
        deeper = [more for each in inside if (more := _requested_items(each, wanted, version)) is not None]
        return [each for some in deeper for each in some] if deeper else None
    return found


def _entry(cls: type[Any], asked: Any, version: int, why: Refusal, *, is_struct: bool) -> Any:
    if is_struct:
        return _error_struct(cls, asked, version, why)[0]
    answer, _ = _error_struct(cls, cls(), version, why)
    setattr(answer, _key_field(cls, version), asked)
    return answer


def _copy(answer: Any, fields: dict[str, FieldSpec], asked: Any) -> None:
    """Copy the fields that the response echoes from the request."""
    given = {field.name for field in schema_of(type(asked)).fields if field.item is None and field.struct is None}
    for name, field in fields.items():
        if name == QUOTA_ENTITY_FIELD and field.item and field.item.struct and hasattr(asked, name):
            answer.entity = [field.item.struct(part.entity_type, part.entity_name) for part in asked.entity]
        if name not in _ECHOED_FIELDS or field.item is not None:
            continue
        for other in (name, *next((names for names in _SYNONYMS if name in names), ())):
            if other in given:
                setattr(answer, name, getattr(asked, other))
                break


def _set_empty_records(answer: Any, fields: dict[str, FieldSpec]) -> None:
    """Use empty records instead of null, which some clients reject."""
    for field in fields.values():
        if field.type == "records":
            setattr(answer, field.name, b"")


def _has_error(cls: type[Any], version: int) -> bool:
    return any(
        field.name in CODES or (field.item and field.item.struct and _has_error(field.item.struct, version))
        for field in schema_of(cls).fields
        if field.versions.covers(version)
    )


def _key_field(cls: type[Any], version: int) -> str:
    names = {field.name for field in schema_of(cls).fields if field.versions.covers(version)}
    return next((name for name in _KEYS if name in names), "")


def _kind_of_struct(cls: type[Any], version: int) -> str:
    key = _key_field(cls, version)
    return _KINDS.get(key, key)


def _kind(field: FieldSpec) -> str:
    """The kind of key in a list of plain values."""
    entity = field.entity or (field.item.entity if field.item is not None else None)
    if entity in _KIND_OF_ENTITY:
        return _KIND_OF_ENTITY[entity]
    return _KINDS.get(field.name, field.name)
