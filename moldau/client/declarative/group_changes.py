"""Validates and applies the changes to group configs."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.declarative.items import GROUP_SETTING, SETTING, TOPIC
from moldau.client.declarative.planner import CREATE, DELETE, PlannedChange, dead_letter_topics
from moldau.client.groups.group_configs import ACCEPTS_DEAD_LETTERS, alter_group_configs
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, KafkaError

_CLEANUP_POLICY = "cleanup.policy"
_REJECTIONS = (ErrorCode.INVALID_CONFIG, ErrorCode.INVALID_REQUEST, ErrorCode.POLICY_VIOLATION)


def group_problems(connection: Connection, changes: Sequence[PlannedChange]) -> list[str]:
    """Validate the planned changes to group configs, and return the error messages.

    If the same plan creates or changes a group's dead-letter topic, the broker cannot validate that topic yet. The
    topic's planned configs are checked here instead.
    """
    planned = {change.key.name for change in changes if change.key.kind in (TOPIC, SETTING)}
    groups: dict[str, list[PlannedChange]] = {}
    problems = []
    for change in changes:
        if change.key.kind == GROUP_SETTING:
            topics = [topic for topic in dead_letter_topics(change.key, change.value) if topic in planned]
            if topics:
                problems.append(_name_problem(connection, change) or _topic_problem(connection, topics[-1], changes))
            groups.setdefault(change.key.name, []).append(change._replace(sign=DELETE) if topics else change)
    problems += [_rejection(connection, group_changes) for group_changes in groups.values()]
    return list(dict.fromkeys(filter(None, problems)))


def _rejection(connection: Connection, changes: Sequence[PlannedChange]) -> str:
    """Return the broker's reason for rejecting one group's changes, or an empty string if they are valid."""
    try:
        change_group(connection, changes, validate_only=True)
    except KafkaError as error:
        if error.code not in _REJECTIONS:
            raise
        return error.message or error.code.name
    return ""


def _name_problem(connection: Connection, change: PlannedChange) -> str:
    """Return the broker's reason for rejecting the name of a dead-letter topic, or an empty string.

    A rejection because the topic is missing or has the wrong configs is ignored, since the plan may fix that.
    """
    rejection = _rejection(connection, [change])
    return "" if ACCEPTS_DEAD_LETTERS in rejection or _CLEANUP_POLICY in rejection else rejection


def _topic_problem(connection: Connection, topic: str, changes: Sequence[PlannedChange]) -> str:
    """Return why a topic cannot take dead letters after the changes, or an empty string if it can."""
    relevant = [change for change in changes if change.key.name == topic]
    is_new = any(change.key.kind == TOPIC and change.sign == CREATE for change in relevant)
    configs = {} if is_new else {entry.name: entry.value or "" for entry in Admin(connection).topic_configs(topic)}
    for change in relevant:
        if change.key.kind == SETTING:
            configs[change.key.part] = "" if change.sign == DELETE else str(change.value)
    if configs.get(ACCEPTS_DEAD_LETTERS, "").strip().lower() != "true":
        return f"topic {topic} does not allow dead letters: declare its config {ACCEPTS_DEAD_LETTERS} = true"
    if "compact" in configs.get(_CLEANUP_POLICY, ""):
        return f"topic {topic} is compacted, so it cannot take dead letters: declare {_CLEANUP_POLICY} = delete"
    return ""


def change_group(connection: Connection, changes: Sequence[PlannedChange], *, validate_only: bool = False) -> None:
    """Apply all config changes of one group in one request. Raise KafkaError if they are rejected."""
    setting = {change.key.part: str(change.value) for change in changes if change.sign != DELETE}
    removing = [change.key.part for change in changes if change.sign == DELETE]
    with BrokerPool(connection) as brokers:
        alter_group_configs(brokers, changes[0].key.name, setting, removing, validate_only=validate_only)
