"""Validates and applies the changes to group configs."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.client.config import Connection
from moldau.client.declarative.items import GROUP_SETTING, SETTING, TOPIC
from moldau.client.declarative.planner import DELETE, PlannedChange, dead_letter_topics
from moldau.client.groups.group_configs import alter_group_configs
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, KafkaError

_REJECTIONS = (ErrorCode.INVALID_CONFIG, ErrorCode.INVALID_REQUEST, ErrorCode.POLICY_VIOLATION)


def group_problems(connection: Connection, changes: Sequence[PlannedChange]) -> list[str]:
    """What the broker would reject. It cannot yet check a dead-letter topic that the same plan creates or changes."""
    planned = {change.key.name for change in changes if change.key.kind in (TOPIC, SETTING)}
    groups: dict[str, list[PlannedChange]] = {}
    for change in changes:
        if change.key.kind == GROUP_SETTING:
            is_early = not planned.isdisjoint(dead_letter_topics(change.key, change.value))
            groups.setdefault(change.key.name, []).append(change._replace(sign=DELETE) if is_early else change)
    problems = []
    for group_changes in groups.values():
        try:
            change_group(connection, group_changes, validate_only=True)
        except KafkaError as error:
            if error.code not in _REJECTIONS:
                raise
            problems.append(error.message or error.code.name)
    return problems


def change_group(connection: Connection, changes: Sequence[PlannedChange], *, validate_only: bool = False) -> None:
    """Make all changes of one group in one request. Raises KafkaError."""
    setting = {change.key.part: str(change.value) for change in changes if change.sign != DELETE}
    removing = [change.key.part for change in changes if change.sign == DELETE]
    with BrokerPool(connection) as brokers:
        alter_group_configs(brokers, changes[0].key.name, setting, removing, validate_only=validate_only)
