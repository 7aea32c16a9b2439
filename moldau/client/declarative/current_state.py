"""Reads a cluster's current state for `moldau apply`, in the same form as the state that files declare."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress

from moldau.client.admin.acls import acls
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import MANAGED_CONFIGS
from moldau.client.admin.quotas import quotas
from moldau.client.admin.tenants import TenantsUnsupported, list_tenants
from moldau.client.admin.users import users
from moldau.client.config import Connection
from moldau.client.connect_rest import ConnectClient, ConnectRejected
from moldau.client.declarative.items import (
    ACL,
    CONNECTOR,
    GROUP_SETTING,
    HIDDEN,
    MIRROR,
    QUOTA,
    SETTING,
    SHARE,
    TENANT,
    TENANT_KINDS,
    TOPIC,
    USER,
    ItemKey,
    ItemValue,
    PasswordSource,
    TopicSize,
)
from moldau.client.declarative.ledger import NAME
from moldau.client.declarative.mirror_changes import mirror_items
from moldau.client.declarative.native_format import DEFAULT_ENTITY, ENTITIES, entity_text
from moldau.client.declarative.tenant_section import tenant_items
from moldau.client.errors import suppress_codes
from moldau.client.groups.group_configs import configured_groups, describe_group_configs
from moldau.client.model import TopicDescription
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol import mirrors
from moldau.security import acl_text

FORBIDDEN = 403
_NOT_THERE = (ErrorCode.SECURITY_DISABLED, ErrorCode.UNSUPPORTED_VERSION)


def current_state(
    connection: Connection,
    cluster: Admin,
    kinds: Collection[str],
    connect: ConnectClient | None,
    names: Collection[str] | None = None,
) -> tuple[dict[ItemKey, ItemValue], dict[str, TopicDescription]]:
    """Read the cluster's items of the given kinds. Return the items, and the topics by name.

    `names` selects the topics whose configs are read, with one request each. The default is all topics. Internal topics
    are skipped unless they are named. Group configs are read by `group_settings` instead.
    """
    items: dict[ItemKey, ItemValue] = {}
    topics: dict[str, TopicDescription] = {}
    if any(kind in kinds for kind in TENANT_KINDS):
        with suppress(TenantsUnsupported):  # if the files declare tenants, `Applier.check` reports the error
            items |= tenant_items(list_tenants(connection))
    if TOPIC in kinds or SETTING in kinds or (SHARE in kinds and names is not None):
        topics = {
            topic.name: topic for topic in cluster.topics() if not is_internal(topic) or topic.name in (names or ())
        }
    topic_items, mirrored = _topic_items(cluster, topics, names)
    items |= topic_items
    if mirrored or MIRROR in kinds or TENANT in kinds:  # the tenant of a mirror must not be pruned
        items |= mirror_items(connection, mirrored)
    if USER in kinds:
        items |= _user_items(connection)
    if ACL in kinds:
        items |= dict.fromkeys(_entries(connection))
    if QUOTA in kinds:
        items |= _quota_items(connection)
    if CONNECTOR in kinds and connect is not None:
        for connector in connect.connectors():
            items[ItemKey(CONNECTOR, connector.name)] = {"name": connector.name, **connector.config}
    return items, topics


def _topic_items(
    cluster: Admin, topics: Mapping[str, TopicDescription], names: Collection[str] | None
) -> tuple[dict[ItemKey, ItemValue], dict[str, list[str]]]:
    """Return the items of topics and their configs, and the topics of each mirror.

    Only the configs of the topics in `names` are read. None stands for all topics.
    """
    items: dict[ItemKey, ItemValue] = {}
    mirrored: dict[str, list[str]] = {}
    for name, topic in topics.items():
        items[ItemKey(TOPIC, name)] = TopicSize(len(topic.partitions), topic.replication_factor)
        for config in cluster.topic_configs(name) if names is None or name in names else ():
            if config.own and config.value is not None and not config.name.startswith(MANAGED_CONFIGS):
                items[ItemKey(SETTING, name, config.name)] = config.value
            elif config.name == mirrors.MIRROR and config.value:
                mirrored.setdefault(config.value, []).append(name)
    return items, mirrored


def _user_items(connection: Connection) -> dict[ItemKey, ItemValue]:
    """Return an item for each mechanism of each user."""
    return {
        ItemKey(USER, user.name, mechanism): PasswordSource()
        for user in users(connection)
        for mechanism in user.mechanisms
    }


def _quota_items(connection: Connection) -> dict[ItemKey, ItemValue]:
    """Return an item for each quota whose entity can be declared in a file."""
    items: dict[ItemKey, ItemValue] = {}
    for quota in quotas(connection):
        if set(quota.entity) <= set(ENTITIES):
            entity = {kind: DEFAULT_ENTITY if name is None else name for kind, name in quota.entity.items()}
            items[ItemKey(QUOTA, entity_text(entity), quota.key)] = quota.value
    return items


def group_settings(connection: Connection, keys: Iterable[ItemKey] | None = None) -> dict[ItemKey, ItemValue]:
    """Return the configs of the groups in `keys`. Without `keys`, return the configs of all groups.

    Listing all groups needs DESCRIBE_CONFIGS on the cluster.
    """
    with BrokerPool(connection) as brokers:
        named = sorted({key.name for key in keys or () if key.kind == GROUP_SETTING})
        names = configured_groups(brokers) if keys is None else named
        return {
            ItemKey(GROUP_SETTING, name, config.name): config.value
            for name in names
            for config in describe_group_configs(brokers, name)
            if config.own and config.value is not None
        }


def fill_in_secrets(
    current: dict[ItemKey, ItemValue], wanted: Mapping[ItemKey, ItemValue], connect: ConnectClient
) -> list[str]:
    """Replace hidden connector secrets in `current` with the declared values, if the worker confirms a match.

    Return a warning for each connector whose secrets the user may not compare. Such secrets count as unchanged.
    """
    warnings = []
    for key, declared in wanted.items():
        shown = current.get(key)
        if not (key.kind == CONNECTOR and isinstance(declared, Mapping) and isinstance(shown, Mapping)):
            continue
        unknown = {
            name: text for name, text in declared.items() if HIDDEN in shown.get(name, "") and HIDDEN not in text
        }
        try:
            equal = connect.equal_settings(key.name, unknown) if unknown else []
        except ConnectRejected as error:
            if error.status != FORBIDDEN:
                raise
            equal = list(unknown)
            warnings.append(f"warning: {key}: comparing {', '.join(unknown)} needs ALTER on the cluster")
        current[key] = {**shown, **{name: unknown[name] for name in equal}}
    return warnings


def is_internal(topic: TopicDescription) -> bool:
    """Return whether a topic is internal to the cluster, or holds the records of `moldau apply`."""
    return topic.internal or topic.name.startswith("__") or topic.name == NAME or topic.name.startswith(f"{NAME}-")


def _entries(connection: Connection) -> list[ItemKey]:
    """Return the cluster's ACLs as item keys. The list is empty if the cluster has no authorizer."""
    with suppress_codes(KafkaError, *_NOT_THERE):
        return [ItemKey(ACL, acl_text.format_acl(acl)) for acl in acls(connection)]
    return []  # if the files declare ACLs, `Applier.check` reports the error
