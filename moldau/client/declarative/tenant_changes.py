"""Validates and applies a plan's changes to tenants and to the topics that they share."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.client.admin import tenants
from moldau.client.admin.tenant_deletion import delete_tenant
from moldau.client.config import Connection
from moldau.client.declarative.items import SHARE, TENANT, TENANT_SETTING, TOPIC
from moldau.client.declarative.planner import CREATE, DELETE, PlannedChange
from moldau.client.grouping import grouped
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.security.tenants import settings
from moldau.security.tenants.tenant import NAME_SEPARATOR

_REJECTIONS = (
    ErrorCode.INVALID_CONFIG,
    ErrorCode.INVALID_REQUEST,
    ErrorCode.POLICY_VIOLATION,
    ErrorCode.SECURITY_DISABLED,
    ErrorCode.UNSUPPORTED_VERSION,
)


def is_tenant_deletion(change: PlannedChange) -> bool:
    return change.key.kind == TENANT and change.sign == DELETE


def is_tenant_change(change: PlannedChange) -> bool:
    """Return whether a change creates a tenant or alters a tenant's settings."""
    return change.key.kind in (TENANT, TENANT_SETTING) and not is_tenant_deletion(change)


def change_tenant(connection: Connection, changes: Sequence[PlannedChange], *, validate_only: bool = False) -> None:
    """Create one tenant or alter its settings. All `changes` are applied atomically."""
    name = changes[0].key.name
    of_settings = [item for item in changes if item.key.kind == TENANT_SETTING]
    setting = {item.key.part: str(item.value) for item in of_settings if item.sign != DELETE}
    if any(item.key.kind == TENANT for item in changes):
        tenants.create_tenant(connection, name, setting, validate_only=validate_only)
    else:
        removing = [item.key.part for item in of_settings if item.sign == DELETE]
        tenants.alter_tenant(connection, name, setting, removing, validate_only=validate_only)


def change_shares(connection: Connection, changes: Sequence[PlannedChange], *, validate_only: bool = False) -> None:
    """Start or end the sharing of topics, by altering the settings of each reading tenant."""
    for sign, (_, reader, alias), topic, _ in changes:
        key = settings.SHARE + alias
        setting, removing = ({}, [key]) if sign == DELETE else ({key: str(topic)}, [])
        tenants.alter_tenant(connection, reader, setting, removing, validate_only=validate_only)


def delete_tenants(connection: Connection, changes: Sequence[PlannedChange]) -> None:
    for change in changes:
        delete_tenant(connection, change.key.name)


def tenant_problems(connection: Connection, changes: Sequence[PlannedChange]) -> list[str]:
    """Have the cluster validate the planned changes to tenants and shared topics, and return its error messages.

    If sharing a topic depends on another change in the plan, it cannot be validated yet, and is skipped.
    """
    by_tenant = grouped((change.key.name, change) for change in changes if is_tenant_change(change))
    new = {change.key[:2] for change in changes if change.sign == CREATE}
    unsettled = {change.key.name for change in changes if change.key.kind == SHARE and change.sign == DELETE}
    checks = [(change_tenant, part) for part in by_tenant.values()]
    for change in changes:
        reader = change.key.name
        topic = str(change.value)
        needs = {(TENANT, reader), (TENANT, topic.partition(NAME_SEPARATOR)[0]), (TOPIC, topic)}
        if change.key.kind == SHARE and change.sign == CREATE and reader not in unsettled and not needs & new:
            checks.append((change_shares, [change]))
    problems = []
    for check, part in checks:
        try:
            check(connection, part, validate_only=True)
        except KafkaError as error:
            if error.code not in _REJECTIONS:
                raise
            problems.append(f"tenant {part[0].key.name}: {error}")
    return problems
