"""Renders a cluster's state as TOML, JSON or YAML for `moldau export`.

Applying an export to the same cluster must change nothing. An export has no passwords, and the secrets of connectors
appear as `[hidden]`.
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
    MirrorItem,
    TopicSize,
)
from moldau.client.declarative.native_format import entity_of
from moldau.client.declarative.tenant_section import tenant_tables
from moldau.client.mirrors.mirror_admin import SERVERS
from moldau.core.protocol.mirrors import MIRRORING

FORMATS = ("toml", "yaml", "json")
NOTE = "This file holds no passwords."
USERS_NOTE = "Existing users keep their passwords. A new user's password is written to the file that `generate` names."
MIRRORS_NOTE = "Existing mirrors keep their logins. For a new mirror, `from-config` names a file with its login."
_BARE = re.compile(r"[A-Za-z0-9_-]+")
_UNPRINTABLE = re.compile("[\x7f-\x9f\u2028\u2029\ufeff]")


def document(items: Mapping[ItemKey, ItemValue]) -> dict[str, Any]:
    """Arrange items as a document in the file format of `moldau apply`, in a stable order."""
    acls: list[str] = []
    quotas: dict[str, dict[str, Any]] = {}
    tables: dict[str, dict[str, Any]] = {
        "tenants": tenant_tables(items),
        "topics": {},
        "groups": {},
        "users": {},
        "mirrors": {},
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
        elif isinstance(value, MirrorItem) and value.state == MIRRORING:
            tables["mirrors"][key.name] = {
                "from" if name == SERVERS else name: text for name, text in value.settings.items()
            }
        elif key.kind == CONNECTOR and isinstance(value, Mapping):
            settings = {name: hide_value(name, text) for name, text in value.items() if name != "name"}
            tables["connectors"][key.name] = settings
    whole = {"acls": acls, "quotas": list(quotas.values()), **tables}
    return {name: part for name, part in whole.items() if part}


def render(items: Mapping[ItemKey, ItemValue], form: str) -> str:
    """Return the text of an export file. `form` is `toml`, `yaml` or `json`."""
    content = document(items)
    if form == "json":
        return json.dumps(content, indent=2, ensure_ascii=False) + "\n"
    lines = _toml(content) if form == "toml" else _yaml(content, "")
    notes = [NOTE, *([USERS_NOTE] if "users" in content else []), *([MIRRORS_NOTE] if "mirrors" in content else [])]
    return "\n".join([*(f"# {line}" for line in notes), "", *lines, ""])


def _toml(content: Mapping[str, Any]) -> Iterator[str]:
    """Yield the lines of an export document in TOML."""
    if "acls" in content:
        yield "acls = ["
        yield from (f"  {_text(line)}," for line in content["acls"])
        yield "]"
    for quota in content.get("quotas", ()):
        yield from ("", "[[quotas]]", *_pairs(quota))
    for section in ("tenants", "topics", "groups", "users", "mirrors", "connectors"):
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
    """Yield the lines of a mapping in YAML block style. Scalars are written as JSON, which is valid YAML."""
    for name, inner in value.items():
        if inner == {}:
            yield f"{indent}{_name(name)}: {{}}"
        elif isinstance(inner, dict):
            yield f"{indent}{_name(name)}:"
            yield from _yaml(inner, indent + "  ")
        elif isinstance(inner, list) and inner and isinstance(inner[0], dict):
            yield f"{indent}{_name(name)}:"
            for row in inner:
                first, *rest = _yaml(row, "")
                yield f"{indent}  - {first}"
                yield from (f"{indent}    {line}" for line in rest)
        elif isinstance(inner, list) and name == "acls":
            yield f"{indent}{_name(name)}:"
            yield from (f"{indent}  - {_text(acl)}" for acl in inner)
        else:
            yield f"{indent}{_name(name)}: {_scalar(inner)}"


def _name(name: str) -> str:
    """Return a TOML or YAML key, quoted if necessary."""
    return name if _BARE.fullmatch(name) else _text(name)


def _scalar(value: Any) -> str:
    """Format a value on one line for TOML or YAML."""
    if isinstance(value, float):
        return f"{value:.0f}" if value.is_integer() and value < 1e15 else repr(value)
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, dict):  # an inline table, which only the TOML output uses
        return f"{{{', '.join(_pairs(value))}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_scalar, value))}]"
    return _text(value) if isinstance(value, str) else str(value)


def _text(text: str) -> str:
    """Return a quoted string that is valid in JSON, TOML and YAML."""
    return _UNPRINTABLE.sub(lambda match: f"\\u{ord(match[0]):04x}", json.dumps(text, ensure_ascii=False))
