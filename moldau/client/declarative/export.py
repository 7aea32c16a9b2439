"""`moldau export` writes TOML, JSON or YAML that reads back unchanged, without passwords and internal topics.

Applying an export to the same cluster changes nothing. In an empty cluster it creates everything, with new passwords in
`NAME.password` files. The secrets of connectors are exported as `[hidden]`, also inside URLs. A Moldau worker keeps
such a secret as long as the connector's addresses stay the same.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

from moldau.client.connector_secrets import hide_value
from moldau.client.declarative.items import (
    ACL,
    CONNECTOR,
    GROUP_SETTING,
    KINDS,
    QUOTA,
    SETTING,
    TOPIC,
    USER,
    ItemKey,
    ItemValue,
    TopicSize,
)
from moldau.client.declarative.native_format import entity_of
from moldau.client.declarative.tenant_section import tenant_tables

FORMATS = ("toml", "yaml", "json")
NOTE = "This file holds no passwords."
USERS_NOTE = (
    "Existing users keep their passwords. New users get one, which is written to the file that `generate` names."
)
_BARE = re.compile(r"[A-Za-z0-9_-]+")
_UNPRINTABLE = re.compile("[\x7f-\x9f\u2028\u2029\ufeff]")


def document(items: Mapping[ItemKey, ItemValue]) -> dict[str, Any]:
    """The items in the native format, in a stable order."""
    acls: list[str] = []
    quotas: dict[str, dict[str, Any]] = {}
    tables: dict[str, dict[str, Any]] = {
        "tenants": tenant_tables(items),
        "topics": {},
        "groups": {},
        "users": {},
        "connectors": {},
    }
    for key, value in sorted(items.items(), key=lambda item: (KINDS.index(item[0].kind), item[0])):
        if key.kind == TOPIC and isinstance(value, TopicSize):
            topic = tables["topics"].setdefault(key.name, {})
            topic |= {"partitions": value.partitions, "replicas": value.replicas}
        elif key.kind == SETTING:
            tables["topics"].setdefault(key.name, {}).setdefault("config", {})[key.part] = value
        elif key.kind == GROUP_SETTING:
            tables["groups"].setdefault(key.name, {"config": {}})["config"][key.part] = value
        elif key.kind == USER:
            source = {"generate": f"{key.name.replace('/', '%2F')}.password"}
            tables["users"].setdefault(key.name, {"password": source, "mechanisms": []})["mechanisms"].append(key.part)
        elif key.kind == ACL:
            acls.append(key.name)
        elif key.kind == QUOTA:
            quotas.setdefault(key.name, entity_of(key.name))[key.part] = value
        elif key.kind == CONNECTOR and isinstance(value, Mapping):
            settings = {name: hide_value(name, text) for name, text in value.items() if name != "name"}
            tables["connectors"][key.name] = settings
    whole = {"acls": acls, "quotas": list(quotas.values()), **tables}
    return {name: part for name, part in whole.items() if part}


def render(items: Mapping[ItemKey, ItemValue], form: str) -> str:
    """The text of a file."""
    content = document(items)
    if form == "json":
        return json.dumps(content, indent=2, ensure_ascii=False) + "\n"
    lines = _toml(content) if form == "toml" else _yaml(content, "")
    notes = [NOTE, *([USERS_NOTE] if "users" in content else [])]
    return "\n".join([*(f"# {line}" for line in notes), "", *lines, ""])


def _toml(content: Mapping[str, Any]) -> Iterator[str]:
    if "acls" in content:
        yield "acls = ["
        yield from (f"  {_text(line)}," for line in content["acls"])
        yield "]"
    for quota in content.get("quotas", ()):
        yield from ("", "[[quotas]]", *_pairs(quota))
    for section in ("tenants", "topics", "groups", "users", "connectors"):
        for name, table in content.get(section, {}).items():
            yield from ("", f"[{section}.{_name(name)}]")
            for key, value in table.items():
                if key != "config" or not isinstance(value, dict):
                    yield f"{_name(key)} = {_scalar(value)}"
            if isinstance(table.get("config"), dict):
                yield from (f"[{section}.{_name(name)}.config]", *_pairs(table["config"]))


def _pairs(table: Mapping[str, Any]) -> Iterator[str]:
    for name, value in table.items():
        yield f"{_name(name)} = {_scalar(value)}"


def _yaml(value: Any, indent: str) -> Iterator[str]:
    """Block style, with JSON scalars, which YAML reads identically."""
    for name, inner in value.items():
        if inner == {}:
            yield f"{indent}{_name(name)}: {{}}"
        elif isinstance(inner, dict):
            yield f"{indent}{_name(name)}:"
            yield from _yaml(inner, indent + "  ")
        elif isinstance(inner, list) and inner and isinstance(inner[0], dict):
            yield f"{indent}{_name(name)}:"
            for each in inner:
                first, *rest = _yaml(each, "")
                yield f"{indent}  - {first}"
                yield from (f"{indent}    {line}" for line in rest)
        elif isinstance(inner, list) and name == "acls":
            yield f"{indent}{_name(name)}:"
            yield from (f"{indent}  - {_text(each)}" for each in inner)
        else:
            yield f"{indent}{_name(name)}: {_scalar(inner)}"


def _name(name: str) -> str:
    return name if _BARE.fullmatch(name) else _text(name)


def _scalar(value: Any) -> str:
    if isinstance(value, float):
        return f"{value:.0f}" if value.is_integer() and value < 1e15 else repr(value)
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, dict):  # only in TOML
        return f"{{{', '.join(_pairs(value))}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_scalar, value))}]"
    return _text(value) if isinstance(value, str) else str(value)


def _text(text: str) -> str:
    """A quoted string that is valid in JSON, TOML and YAML."""
    return _UNPRINTABLE.sub(lambda found: f"\\u{ord(found[0]):04x}", json.dumps(text, ensure_ascii=False))
