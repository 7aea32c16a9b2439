"""The sections of a file are the same in TOML, JSON and YAML. The file's extension selects the format.

| Section | Content |
|---|---|
| `topics` | By name: `partitions`, `replicas`, and `config` with the topic's settings |
| `groups` | By name: `config` with the group's settings, which are applied after the topics |
| `users` | By name: `password`, and `mechanisms` (default `SCRAM-SHA-512`) |
| `acls` | A list of rules, such as `allow User:alice read,describe on topic prefixed team-a.` |
| `roles` | A list, such as `[{principal = "User:app", role = "reader", topics = ["orders"]}]` |
| `quotas` | A list with `user`, `client-id` or `ip`, such as `[{user = "<default>", producer_byte_rate = 1048576}]` |
| `connectors` | By name: the settings. `--connect URL` names a worker of Moldau or Kafka Connect. |
| `tenants` | By name: administrators, limits and shared topics |
| `x-...` | Ignored, so that it can hold YAML's anchors |

YAML values are read literally: `012` and `yes` stay strings.

Depending on the role, an entry of `roles` takes `topics`, `groups`, `transactional_ids`, `name`, `reads`, `writes`,
`dead_letters` or `worker_group`. With `tenant`, all names are that tenant's own. A role is planned and exported as its
ACLs.

Passwords are never shown. They are salted and hashed before they are sent.

| `password` | Source |
|---|---|
| `{file = "NAME"}` | The first line of a file, relative to the declaring file |
| `{env = "NAME"}` | An environment variable |
| `{generate = "NAME"}` | That file. If it is missing, a new password is written to it with the mode 0600. |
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
    QUOTA,
    SETTING,
    TOPIC,
    USER,
    DeclaredState,
    InvalidDeclaration,
    ItemKey,
    PasswordSource,
    TopicSize,
)
from moldau.client.declarative.tenant_section import declare_tenant
from moldau.security import acl_text
from moldau.security.acl_text import AclSyntaxError
from moldau.security.roles import role_acls
from moldau.security.sasl.scram import ScramMechanism
from moldau.security.tenants.tenant import Tenant, tenant_name_problem

SECTIONS = ("tenants", "topics", "groups", "users", "acls", "roles", "quotas", "connectors")
ENTITIES = ("user", "client-id", "ip")
DEFAULT_ENTITY = "<default>"  # the default entity
MECHANISMS = {each.sasl_name: each for each in ScramMechanism}
_PASSWORD = ("file", "env", "generate")
_ENTITY = re.compile(r'([a-z-]+)=("(?:[^"\\]|\\.)*"|[^,]*)(?:,|$)', re.DOTALL)


def declare(document: dict[str, Any], source: str, wanted: DeclaredState) -> None:
    """Add the items of one document. Raises InvalidDeclaration."""
    whole = DocumentTable({name: part for name, part in document.items() if not str(name).startswith("x-")}, source)
    for name, tenant in whole.tables("tenants"):
        declare_tenant(name, tenant, source, wanted)
    for name, topic in whole.tables("topics"):
        declare_topic(name, topic, source, wanted)
        topic.end("partitions, replicas, config")
    for name, group in whole.tables("groups"):
        config = group.table("config")
        for setting, text in texts(config.left, config.where).items():
            wanted.add(ItemKey(GROUP_SETTING, name, setting), text, source)
        group.end("config")
    for name, user in whole.tables("users"):
        password = _password(user, source)
        for mechanism in user.rows("mechanisms") or [ScramMechanism.SCRAM_SHA_512.sasl_name]:
            if mechanism not in MECHANISMS:
                raise InvalidDeclaration(f"{user.where}: mechanisms: valid values are {', '.join(MECHANISMS)}")
            wanted.add(ItemKey(USER, name, mechanism), password, source)
        user.end("password, mechanisms")
    for line in whole.rows("acls"):
        for key in acl_keys(text_of(line, f"{source}: acls"), source):
            wanted.add(key, None, source)
    for row in whole.rows("roles"):
        for key in _role_keys(DocumentTable(row, f"{source}: roles")):
            wanted.add(key, None, source)
    for row in whole.rows("quotas"):
        _quota(DocumentTable(row, f"{source}: quotas"), source, wanted)
    for name, connector in whole.tables("connectors"):
        settings = {"name": name, **texts(connector.left, connector.where)}
        wanted.add(ItemKey(CONNECTOR, name), settings, source)
    whole.end(", ".join(SECTIONS))


def declare_topic(name: str, table: DocumentTable, source: str, wanted: DeclaredState) -> None:
    """Take `partitions`, `replicas` and `config` from the table. Raises InvalidDeclaration."""
    size = TopicSize(table.positive_int("partitions"), table.positive_int("replicas"))
    wanted.add(ItemKey(TOPIC, name), size, source)
    config = table.table("config")
    for setting, text in texts(config.left, config.where).items():
        wanted.add(ItemKey(SETTING, name, setting), text, source)


def _password(user: DocumentTable, source: str) -> PasswordSource:
    if not isinstance(user.left.get("password"), dict | None):
        raise InvalidDeclaration(
            f"{user.where}: password: a mapping is expected that says where the password is, "
            f"with one of the keys {', '.join(_PASSWORD)}"
        )
    where = user.table("password")
    given = {kind: where.text(kind) for kind in _PASSWORD if kind in where.left}
    where.end(", ".join(_PASSWORD))
    if len(given) > 1:
        raise InvalidDeclaration(f"{where.where}: give only one of {', '.join(_PASSWORD)}")
    paths = {kind: relative_to_source(source, text) for kind, text in given.items()}
    return PasswordSource(file=paths.get("file", ""), variable=given.get("env", ""), made=paths.get("generate", ""))


def relative_to_source(source: str, name: str) -> str:
    """Resolve a path relative to the file that names it."""
    return os.path.join(os.path.dirname(source), name)


def acl_keys(line: str, where: str) -> list[ItemKey]:
    """The ACLs of one line. Raises InvalidDeclaration."""
    try:
        return [ItemKey(ACL, acl_text.format_acl(each)) for each in acl_text.parse(line)]
    except AclSyntaxError as error:
        raise InvalidDeclaration(f"{where}: acls: {line}: {error}") from None


def _role_keys(row: DocumentTable) -> list[ItemKey]:
    """A role is its ACLs. With `tenant`, the principal and the names are as that tenant sees them."""
    principal, tenant = row.text("principal"), row.text("tenant")
    if not principal:
        raise InvalidDeclaration(f"{row.where}: `principal` is missing, such as User:app")
    if tenant and (problem := tenant_name_problem(tenant)) is not None:
        raise InvalidDeclaration(f"{row.where}: {problem}")
    stored = Tenant(name=tenant).stored_principal(principal) if tenant else principal
    try:
        return [ItemKey(ACL, acl_text.format_acl(each)) for each in role_acls(stored, row.left, tenant)]
    except ValueError as error:
        raise InvalidDeclaration(f"{row.where}: {principal}: {error}") from None


def _quota(row: DocumentTable, source: str, wanted: DeclaredState) -> None:
    entity = {kind: row.text(kind) for kind in ENTITIES if kind in row.left}
    if not entity or "" in entity.values():
        raise InvalidDeclaration(f"{row.where}: the quota has no entity: give one of {', '.join(ENTITIES)}")
    for key in list(row.left):
        wanted.add(ItemKey(QUOTA, entity_text(entity), key), number(row.text(key), f"{row.where}: {key}"), source)


def entity_text(entity: dict[str, str]) -> str:
    """A quota entity as one word: user=alice,client-id=a

    A name with a comma is quoted, such as the certificate principal CN=alice,O=Moldau.
    """
    return ",".join(f"{kind}={_written(entity[kind])}" for kind in ENTITIES if kind in entity)


def _written(name: str) -> str:
    return json.dumps(name, ensure_ascii=False) if "," in name or name.startswith('"') else name


def entity_of(text: str) -> dict[str, str]:
    """The inverse of `entity_text`."""
    return {
        found[1]: json.loads(found[2]) if found[2].startswith('"') else found[2] for found in _ENTITY.finditer(text)
    }


def number(text: str, where: str) -> float:
    """Raises InvalidDeclaration."""
    try:
        found = float(text)
    except ValueError:
        found = math.nan
    if not math.isfinite(found) or found < 0:
        raise InvalidDeclaration(f"{where}: {text} is not a non-negative number")
    return found
