"""Reads a cluster's current state, as the same items that files declare."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress

from moldau.client.admin.acls import acls
from moldau.client.admin.admin_client import Admin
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
    QUOTA,
    SETTING,
    SHARE,
    TENANT_KINDS,
    TOPIC,
    USER,
    ItemKey,
    ItemValue,
    PasswordSource,
    TopicSize,
)
from moldau.client.declarative.ledger import NAME
from moldau.client.declarative.native_format import DEFAULT_ENTITY, ENTITIES, entity_text
from moldau.client.declarative.tenant_section import tenant_items
from moldau.client.groups.group_configs import configured_groups, describe_group_configs
from moldau.client.model import TopicDescription
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.security import acl_text

FORBIDDEN = 403
_OF_RESTORE = "moldau.remote.restore."  # they cannot change, and tie a topic to one folder of a bucket
_NOT_THERE = (ErrorCode.SECURITY_DISABLED, ErrorCode.UNSUPPORTED_VERSION)


def current_state(
    connection: Connection,
    cluster: Admin,
    kinds: Collection[str],
    connect: ConnectClient | None,
    names: Collection[str] | None = None,
) -> tuple[dict[ItemKey, ItemValue], dict[str, TopicDescription]]:
    """All items of these kinds except for `group_settings`, and the topics by name.

    `names`: the topics whose configs are needed (one request each); by default all. Internal topics are skipped unless
    they are named.
    """
    found: dict[ItemKey, ItemValue] = {}
    topics: dict[str, TopicDescription] = {}
    if any(kind in kinds for kind in TENANT_KINDS):
        with suppress(TenantsUnsupported):  # `Applier.check` rejects new ones
            found |= tenant_items(list_tenants(connection))
    if TOPIC in kinds or SETTING in kinds or (SHARE in kinds and names is not None):
        topics = {each.name: each for each in cluster.topics() if not is_internal(each) or each.name in (names or ())}
    for name, topic in topics.items():
        found[ItemKey(TOPIC, name)] = TopicSize(len(topic.partitions), topic.replication_factor)
        for config in cluster.topic_configs(name) if names is None or name in names else ():
            if config.own and config.value is not None and not config.name.startswith(_OF_RESTORE):
                found[ItemKey(SETTING, name, config.name)] = config.value
    if USER in kinds:
        for user in users(connection):
            for mechanism in user.mechanisms:
                found[ItemKey(USER, user.name, mechanism)] = PasswordSource()
    if ACL in kinds:
        found.update(dict.fromkeys(_entries(connection)))
    if QUOTA in kinds:
        for quota in quotas(connection):
            if set(quota.entity) <= set(ENTITIES):
                entity = {kind: DEFAULT_ENTITY if name is None else name for kind, name in quota.entity.items()}
                found[ItemKey(QUOTA, entity_text(entity), quota.key)] = quota.value
    if CONNECTOR in kinds and connect is not None:
        for connector in connect.connectors():
            found[ItemKey(CONNECTOR, connector.name)] = {"name": connector.name, **connector.config}
    return found, topics


def group_settings(connection: Connection, keys: Iterable[ItemKey] | None = None) -> dict[ItemKey, ItemValue]:
    """The configs of the groups that `keys` name. Listing all groups instead needs DESCRIBE_CONFIGS on the cluster."""
    with BrokerPool(connection) as brokers:
        names = (
            configured_groups(brokers)
            if keys is None
            else sorted({key.name for key in keys if key.kind == GROUP_SETTING})
        )
        return {
            ItemKey(GROUP_SETTING, name, config.name): config.value
            for name in names
            for config in describe_group_configs(brokers, name)
            if config.own and config.value is not None
        }


def fill_in_secrets(
    current: dict[ItemKey, ItemValue], wanted: Mapping[ItemKey, ItemValue], connect: ConnectClient
) -> list[str]:
    """Replace the connectors' hidden values in `current` by the wanted ones, where the worker says that they are equal.

    Returns a warning for each connector whose values the user may not compare; these count as unchanged.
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
    """Whether it is one of the cluster's internal topics or a ledger topic."""
    return topic.internal or topic.name.startswith("__") or topic.name == NAME or topic.name.startswith(f"{NAME}-")


def _entries(connection: Connection) -> list[ItemKey]:
    try:
        return [ItemKey(ACL, acl_text.format_acl(each)) for each in acls(connection)]
    except KafkaError as error:
        if error.code not in _NOT_THERE:
            raise
        return []  # no authorizer: `Applier.check` rejects new ones
