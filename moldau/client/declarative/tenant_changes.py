"""Checks and makes a plan's changes to tenants and shares."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.client.admin import tenants
from moldau.client.admin.tenant_deletion import delete_tenant
from moldau.client.config import Connection
from moldau.client.declarative.items import SHARE, TENANT, TENANT_SETTING, TOPIC
from moldau.client.declarative.planner import CREATE, DELETE, PlannedChange
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.security.tenants import settings
from moldau.security.tenants.tenant import NAME_SEPARATOR

_REJECTIONS = (
    *(ErrorCode.INVALID_CONFIG, ErrorCode.INVALID_REQUEST, ErrorCode.POLICY_VIOLATION),
    *(ErrorCode.SECURITY_DISABLED, ErrorCode.UNSUPPORTED_VERSION),
)


def is_tenant_deletion(change: PlannedChange) -> bool:
    return change.key.kind == TENANT and change.sign == DELETE


def is_tenant_change(change: PlannedChange) -> bool:
    """Whether it creates a tenant or changes its settings."""
    return change.key.kind in (TENANT, TENANT_SETTING) and not is_tenant_deletion(change)


def change_tenant(connection: Connection, changes: Sequence[PlannedChange], *, validate_only: bool = False) -> None:
    """The changes of one tenant, atomically."""
    name = changes[0].key.name
    of_settings = [each for each in changes if each.key.kind == TENANT_SETTING]
    setting = {each.key.part: str(each.value) for each in of_settings if each.sign != DELETE}
    if any(each.key.kind == TENANT for each in changes):
        tenants.create_tenant(connection, name, setting, validate_only=validate_only)
    else:
        removing = [each.key.part for each in of_settings if each.sign == DELETE]
        tenants.alter_tenant(connection, name, setting, removing, validate_only=validate_only)


def change_shares(connection: Connection, changes: Sequence[PlannedChange], *, validate_only: bool = False) -> None:
    for sign, (_, reader, alias), topic, _ in changes:
        key = settings.SHARE + alias
        setting, removing = ({}, [key]) if sign == DELETE else ({key: str(topic)}, [])
        tenants.alter_tenant(connection, reader, setting, removing, validate_only=validate_only)


def delete_tenants(connection: Connection, changes: Sequence[PlannedChange]) -> None:
    for change in changes:
        delete_tenant(connection, change.key.name)


def tenant_problems(connection: Connection, changes: Sequence[PlannedChange]) -> list[str]:
    """What the cluster rejects. Shares that depend on another change of the plan cannot be validated yet."""
    by_tenant: dict[str, list[PlannedChange]] = {}
    for change in filter(is_tenant_change, changes):
        by_tenant.setdefault(change.key.name, []).append(change)
    new = {each.key[:2] for each in changes if each.sign == CREATE}
    unsettled = {each.key.name for each in changes if each.key.kind == SHARE and each.sign == DELETE}
    checks = [(change_tenant, part) for part in by_tenant.values()]
    for change in changes:
        reader, topic = change.key.name, str(change.value)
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
