"""Computes fingerprints of state and event types. They change with a type's structure, but not between processes."""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Iterable
from enum import Enum, EnumType
from typing import Any, get_args, get_origin

import msgspec
from msgspec import inspect as types

from moldau.eventstore.events.personal import Personal
from moldau.eventstore.events.typed_json import encode_with_codec
from moldau.eventstore.events.value_codecs import apply_to_models, codec_of
from moldau.worker.class_fields import annotation_parts, fields_of, is_pydantic, resolved_fields


def fingerprint(kind: Any) -> str:
    """Return a hash of a type's field names, types, defaults, tags and enum members, at any depth.

    Raise TypeError for an unsupported type.
    """
    classes: dict[int, str] = {}
    root = _describe(types.type_info(kind), classes)
    return hashlib.sha256("\n".join([root, *sorted(classes.values())]).encode()).hexdigest()


def _describe(info: Any, classes: dict[int, str]) -> str:
    """Return a stable text for msgspec type information.

    Classes may be recursive, so the text only names them, and their descriptions are collected in `classes`.
    """
    if isinstance(info, types.UnionType):
        return "|".join(sorted(_describe(member, classes) for member in info.types))
    if isinstance(info, tuple):
        return ",".join(_describe(item, classes) for item in info)
    if not isinstance(info, types.Type | types.Field):
        return _constant(info)
    if (kind := getattr(info, "cls", None)) is None:
        return _attributes(info, classes)
    if id(info) not in classes:
        classes[id(info)] = ""
        classes[id(info)] = _attributes(info, classes) + _class_details(info)
    return _constant(kind)


def _attributes(info: msgspec.Struct, classes: dict[int, str]) -> str:
    return f"{type(info).__name__}({_describe(msgspec.structs.astuple(info), classes)})"


def _class_details(info: Any) -> str:
    """Describe what msgspec's type information omits: an enum's members or a pydantic model's schema."""
    if isinstance(info, types.EnumType):
        return ",".join(f"{member.name}={_constant(member.value)}" for member in info.cls)
    if not isinstance(info, types.CustomType):
        return ""
    kind: Any = info.cls
    if is_pydantic(kind):
        apply_to_models(kind, set())
        enums = [part for part in annotation_parts(kind, set(), deep=True) if isinstance(part, EnumType)]
        # Add the names of enum members, because the JSON schema contains only their values.
        names = sorted(",".join(enum.__members__) for enum in enums)
        return _constant(kind.model_json_schema()) + ";".join(names)
    if codec_of(kind) is None and not hasattr(kind, "__get_pydantic_core_schema__"):
        raise TypeError(
            f"{_constant(info.cls)} is not a Struct, a dataclass, a pydantic model or a standard type: "
            "use register_codec"
        )
    return ""


def fields_checksum(event: type) -> int:
    """Return a checksum of the stored names of an event's fields, at any depth.

    An application ignores event fields that it does not know. Its snapshots are therefore not valid for another version
    of the application whose events have different fields.
    """
    classes = (part for part in annotation_parts(event, set(), deep=True) if isinstance(part, type))
    keys = sorted(str(field.key) for kind in set(classes) for field in resolved_fields(kind) or ())
    return zlib.crc32("\n".join(keys).encode())


def personal_markers(events: Iterable[type]) -> list[str]:
    """Describe the event fields marked `Personal`, as a sorted list. The markers' options are included.

    If the description changes, older snapshots are invalid, because they may hold values that are now masked.
    """
    markers = set[str]()
    seen = set[type]()
    aliases = set[tuple[str, int]]()
    left: list[tuple[str, Any]] = [("", event) for event in events]
    while left:
        place, part = left.pop()
        if isinstance(part, Personal):
            markers.add(f"{place}={_constant(part.mask)},{part.subject}")
        elif isinstance(part, type) and part not in seen:
            seen.add(part)
            left += [(f"{part.__name__}.{field.name}", field.annotation) for field in fields_of(part) or ()]
        elif (place, id(part)) not in aliases:
            aliased = [getattr(part, name, None) for name in ("__supertype__", "__value__")]
            if any(aliased):  # Visit each type alias only once, because it may be recursive.
                aliases.add((place, id(part)))
            left += [(place, inner) for inner in (*get_args(part), get_origin(part), *aliased) if inner is not None]
    return sorted(markers)


def _constant(value: Any) -> str:
    """Return a text for a value that is the same in every process.

    `repr` is not suitable, because it may depend on a memory address or the hash seed.
    """
    if isinstance(value, Enum):
        return value.name
    if callable(value):
        return str(getattr(value, "__name__", type(value).__name__))
    try:
        return msgspec.json.encode(value, order="deterministic", enc_hook=encode_with_codec).decode()
    except TypeError:
        return type(value).__name__
