"""Converts a document in the file format of `moldau apply` to declared items.

The sections are the same in TOML, JSON and YAML. A section named `x-...` is ignored, so that it can hold YAML anchors.
A role is converted to its ACLs.
"""

from __future__ import annotations

import json
import math
import os
import re
from typing import Any

from moldau.client.declarative.documents import DocumentTable, text_of, texts
from moldau.client.declarative.items import (
    ACL,
    CONNECTOR,
    GROUP_SETTING,
    MIRROR,
    QUOTA,
    SETTING,
    TOPIC,
    USER,
    DeclaredState,
    InvalidDeclaration,
    ItemKey,
    MirrorItem,
    PasswordSource,
    TopicSize,
)
from moldau.client.declarative.tenant_section import declare_tenant
from moldau.client.mirrors.mirror_admin import SERVERS, require_public
from moldau.core.base.errors import ConfigError
from moldau.core.protocol.mirrors import mirror_config
from moldau.security import acl_text
from moldau.security.acl_text import AclSyntaxError
from moldau.security.roles import role_acls
from moldau.security.sasl.scram import ScramMechanism
from moldau.security.tenants.tenant import Tenant, tenant_name_problem

SECTIONS = ("tenants", "topics", "groups", "users", "acls", "roles", "quotas", "mirrors", "connectors")
ENTITIES = ("user", "client-id", "ip")
DEFAULT_ENTITY = "<default>"
MECHANISMS = {mechanism.sasl_name: mechanism for mechanism in ScramMechanism}
_PASSWORD = ("file", "env", "generate")
_ENTITY = re.compile(r'([a-z-]+)=("(?:[^"\\]|\\.)*"|[^,]*)(?:,|$)', re.DOTALL)


def declare(document: dict[str, Any], source: str, wanted: DeclaredState) -> None:
    """Add the items of one document to `wanted`. Raise InvalidDeclaration if the document is invalid."""
    whole = DocumentTable({name: part for name, part in document.items() if not str(name).startswith("x-")}, source)
    for name, tenant in whole.tables("tenants"):
        declare_tenant(name, tenant, source, wanted)
    for name, topic in whole.tables("topics"):
        declare_topic(name, topic, source, wanted)
        topic.end("partitions, replicas, config")
    for name, group in whole.tables("groups"):
        _declare_group(name, group, source, wanted)
    for name, user in whole.tables("users"):
        _declare_user(name, user, source, wanted)
    _declare_acls(whole, source, wanted)
    for row in whole.rows("quotas"):
        _quota(DocumentTable(row, f"{source}: quotas"), source, wanted)
    for name, mirror in whole.tables("mirrors"):
        wanted.add(ItemKey(MIRROR, name), _mirror(mirror, source), source)
    for name, connector in whole.tables("connectors"):
        settings = {"name": name, **texts(connector.left, connector.where)}
        wanted.add(ItemKey(CONNECTOR, name), settings, source)
    whole.end(", ".join(SECTIONS))


def declare_topic(name: str, table: DocumentTable, source: str, wanted: DeclaredState) -> None:
    """Consume the table's `partitions`, `replicas` and `config`, and add the topic and its configs to `wanted`.

    Raise InvalidDeclaration if a value is invalid.
    """
    size = TopicSize(table.positive_int("partitions"), table.positive_int("replicas"))
    wanted.add(ItemKey(TOPIC, name), size, source)
    config = table.table("config")
    for setting, text in texts(config.left, config.where).items():
        wanted.add(ItemKey(SETTING, name, setting), text, source)


def _declare_group(name: str, group: DocumentTable, source: str, wanted: DeclaredState) -> None:
    """Add the configs of one table of `groups` to `wanted`."""
    config = group.table("config")
    for setting, text in texts(config.left, config.where).items():
        wanted.add(ItemKey(GROUP_SETTING, name, setting), text, source)
    group.end("config")


def _declare_user(name: str, user: DocumentTable, source: str, wanted: DeclaredState) -> None:
    """Add one table of `users` to `wanted`, with an item for each mechanism."""
    password = _password(user, source)
    for mechanism in user.rows("mechanisms") or [ScramMechanism.SCRAM_SHA_512.sasl_name]:
        if mechanism not in MECHANISMS:
            raise InvalidDeclaration(f"{user.where}: mechanisms: valid values are {', '.join(MECHANISMS)}")
        wanted.add(ItemKey(USER, name, mechanism), password, source)
    user.end("password, mechanisms")


def _declare_acls(whole: DocumentTable, source: str, wanted: DeclaredState) -> None:
    """Add the ACLs of a document's sections `acls` and `roles` to `wanted`."""
    for line in whole.rows("acls"):
        for key in acl_keys(text_of(line, f"{source}: acls"), source):
            wanted.add(key, None, source)
    for row in whole.rows("roles"):
        for key in _role_keys(DocumentTable(row, f"{source}: roles")):
            wanted.add(key, None, source)


def _mirror(table: DocumentTable, source: str) -> MirrorItem:
    """Parse one table of `mirrors`. The path in `from-config` is relative to the declaring file `source`."""
    login_file = table.text("from-config")
    settings = {SERVERS: table.text("from")}
    settings |= texts(table.left, table.where)
    try:
        require_public(settings)
        config = mirror_config(settings)
        for pattern in (config.topics, config.excluded_topics):
            re.compile(pattern)
    except (ConfigError, re.error, OverflowError, RecursionError) as error:
        raise InvalidDeclaration(f"{table.where}: {error}") from None
    if not config.servers:
        raise InvalidDeclaration(f'{table.where}: `from` is missing, such as "old:9092"')
    return MirrorItem(settings, login_file and relative_to_source(source, login_file))


def _password(user: DocumentTable, source: str) -> PasswordSource:
    """Parse a user's `password` table. Paths are relative to the declaring file `source`."""
    if not isinstance(user.left.get("password"), dict | None):
        raise InvalidDeclaration(
            f"{user.where}: password: a mapping is expected. Name the password's source "
            f"with one of the keys {', '.join(_PASSWORD)}"
        )
    where = user.table("password")
    options = {kind: where.text(kind) for kind in _PASSWORD if kind in where.left}
    where.end(", ".join(_PASSWORD))
    if len(options) > 1:
        raise InvalidDeclaration(f"{where.where}: give only one of {', '.join(_PASSWORD)}")
    paths = {kind: relative_to_source(source, text) for kind, text in options.items()}
    return PasswordSource(file=paths.get("file", ""), variable=options.get("env", ""), made=paths.get("generate", ""))


def relative_to_source(source: str, name: str) -> str:
    """Resolve a path relative to the file that names it."""
    return os.path.join(os.path.dirname(source), name)


def acl_keys(line: str, where: str) -> list[ItemKey]:
    """Parse one ACL rule into an item key per ACL. Raise InvalidDeclaration if the rule is invalid."""
    try:
        return [ItemKey(ACL, acl_text.format_acl(acl)) for acl in acl_text.parse(line)]
    except AclSyntaxError as error:
        raise InvalidDeclaration(f"{where}: acls: {line}: {error}") from None


def _role_keys(row: DocumentTable) -> list[ItemKey]:
    """Return the item keys of the ACLs that a declared role needs.

    If the row has a `tenant`, the names in the row are written without that tenant's prefix.
    """
    principal = row.text("principal")
    tenant = row.text("tenant")
    if not principal:
        raise InvalidDeclaration(f"{row.where}: `principal` is missing, such as User:app")
    if tenant and (problem := tenant_name_problem(tenant)) is not None:
        raise InvalidDeclaration(f"{row.where}: {problem}")
    stored = Tenant(name=tenant).stored_principal(principal) if tenant else principal
    try:
        return [ItemKey(ACL, acl_text.format_acl(acl)) for acl in role_acls(stored, row.left, tenant)]
    except ValueError as error:
        raise InvalidDeclaration(f"{row.where}: {principal}: {error}") from None


def _quota(row: DocumentTable, source: str, wanted: DeclaredState) -> None:
    """Add the limits of one entry of `quotas` to `wanted`."""
    entity = {kind: row.text(kind) for kind in ENTITIES if kind in row.left}
    if not entity or "" in entity.values():
        raise InvalidDeclaration(f"{row.where}: the quota has no entity: give one of {', '.join(ENTITIES)}")
    for key in list(row.left):
        wanted.add(ItemKey(QUOTA, entity_text(entity), key), number(row.text(key), f"{row.where}: {key}"), source)


def entity_text(entity: dict[str, str]) -> str:
    """Format a quota entity as one string, such as `user=alice,client-id=a`.

    A name with a comma is quoted, such as the certificate principal CN=alice,O=Moldau.
    """
    return ",".join(f"{kind}={_written(entity[kind])}" for kind in ENTITIES if kind in entity)


def _written(name: str) -> str:
    """Return a quota entity's name, quoted if it has a comma or starts with a quote."""
    return json.dumps(name, ensure_ascii=False) if "," in name or name.startswith('"') else name


def entity_of(text: str) -> dict[str, str]:
    """Parse a quota entity such as `user=alice,client-id=a` into names by type."""
    return {
        match[1]: json.loads(match[2]) if match[2].startswith('"') else match[2] for match in _ENTITY.finditer(text)
    }


def number(text: str, where: str) -> float:
    """Parse a finite, non-negative number, or raise InvalidDeclaration."""
    try:
        value = float(text)
    except ValueError:
        value = math.nan
    if not math.isfinite(value) or value < 0:
        raise InvalidDeclaration(f"{where}: {text} is not a non-negative number")
    return value
