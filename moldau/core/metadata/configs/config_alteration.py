"""Validates AlterConfigs and IncrementalAlterConfigs requests, and turns them into records.

Each resource changes atomically, and a rejected one does not affect the others. The checks and their order are Kafka's.
The caller checks which broker configs are dynamic, because only the target broker knows that.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal, invalid_request
from moldau.core.base.options import INT_MAX, MIB, Option
from moldau.core.metadata.configs import remote_topics
from moldau.core.metadata.configs.config_records import (
    CONDITION,
    TOO_LONG,
    change_records,
    is_conditional,
    too_long,
    topic_config_problem,
    topic_options,
)
from moldau.core.metadata.configs.dead_letters import DeadLetterPolicy
from moldau.core.metadata.configs.resource_configs import NO_LIMITS, client_metrics_problem, group_problem
from moldau.core.metadata.decision import Decision, MetadataRecord, combine
from moldau.core.metadata.image.metadata_image import CLUSTER_DEFAULT, MetadataImage, ResourceType
from moldau.core.metadata.mirrors import mirrored_topics
from moldau.core.metadata.partitions import eligible_leader_replicas
from moldau.core.metadata.partitions.partition_change import default_settings
from moldau.core.metadata.topics import placement_constraints
from moldau.core.metadata.topics.tenant_policy import TenantTopicPolicy
from moldau.core.metadata.topics.topic_names import topic_name_problem
from moldau.core.metadata.topics.topic_records import OPERATIONS_MAX, TOO_MANY_OPERATIONS
from moldau.core.protocol.messages.describe_configs import DECLARATION_CONFIGS


class AlterConfigOp(IntEnum):
    """Kafka's AlterConfigOp.OpType. APPEND and SUBTRACT apply to lists."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


class ConfigChange(NamedTuple):
    """A change of one config. `op` comes from the wire and may be invalid."""

    name: str
    op: int
    value: str | None


class ConfigAlteration(NamedTuple):
    """The changes to one resource. With `whole` (AlterConfigs), configs that are not named are deleted."""

    resource_type: int
    name: str
    changes: Sequence[ConfigChange]
    whole: bool = False


AlterConfigResult = Refusal | None

CONDITION_FIXED = f"{CONDITION} is fixed when a topic is created: create a new topic and copy the records"

# The size limit of an atomic change, which must fit into one batch of the metadata log. Kafka has a limit too.
BATCH_BYTES_MAX = 8 * MIB


def request_problems(alterations: Sequence[ConfigAlteration]) -> list[AlterConfigResult]:
    """Check the alterations without looking at the metadata. Return an error or None for each."""
    counts = Counter(alteration[:2] for alteration in alterations)
    return [
        invalid_request("Each resource must appear at most once.")
        if counts[wanted[:2]] > 1
        else _resource_problem(wanted)
        for wanted in alterations
    ]


def _resource_problem(alteration: ConfigAlteration) -> AlterConfigResult:
    changes = alteration.changes
    if too_long(alteration.name):
        return invalid_request(TOO_LONG)
    if len({change.name for change in changes}) < len(changes):
        return invalid_request("Error due to duplicate config keys")
    if any(too_long(change.name) or too_long(change.value) for change in changes):
        return invalid_request(TOO_LONG)
    missing = [change.name for change in changes if change.value is None and change.op != AlterConfigOp.DELETE]
    return invalid_request(f"Null value not supported for : {', '.join(missing)}") if missing else None


def decide_alterations(
    image: MetadataImage,
    alterations: Sequence[ConfigAlteration],
    brokers: Mapping[str, Option],
    group_limits: Mapping[str, int] = NO_LIMITS,
    policy: TenantTopicPolicy | None = None,
    dead_letters: DeadLetterPolicy | None = None,
) -> Decision[list[AlterConfigResult]]:
    """Return the records that alter the configs of distinct resources, and one result per resource.

    `brokers` holds the broker options by key.
    """
    policy = policy or TenantTopicPolicy(image)
    dead_letters = dead_letters or DeadLetterPolicy(image, default_settings)
    decision = combine([_alter(image, wanted, brokers, group_limits, policy, dead_letters) for wanted in alterations])
    records = decision.records
    size = sum(len(record.resource_name) + len(record.name) + len(record.value or "") for record in records)
    if len(records) > OPERATIONS_MAX or size > BATCH_BYTES_MAX:
        return Decision([], [TOO_MANY_OPERATIONS] * len(alterations))
    return Decision([*records, *eligible_leader_replicas.clear_elr_records(image, records)], decision.answer)


def apply_alteration(
    settings: Mapping[str, str], alteration: ConfigAlteration, lists: Mapping[str, Option]
) -> dict[str, str] | Refusal:
    """Return a resource's configs after an alteration, or an error.

    `lists` holds the options by key. Only options of type LIST allow APPEND and SUBTRACT.
    """
    result = {} if alteration.whole else dict(settings)
    for name, op, value in alteration.changes:
        if op == AlterConfigOp.DELETE:
            result.pop(name, None)
        elif op == AlterConfigOp.SET:
            result[name] = value or ""
        elif op in (AlterConfigOp.APPEND, AlterConfigOp.SUBTRACT):
            option = lists.get(name)
            if option is None or option.kind != "LIST":
                text = f"Can't {AlterConfigOp(op).name} to key {name} because its type is not LIST."
                return Refusal(ErrorCode.INVALID_CONFIG, text)
            parts = [part for part in result.get(name, option.text(option.default)).split(",") if part]
            result[name] = ",".join(_changed(parts, AlterConfigOp(op), (value or "").split(",")))
        else:
            return invalid_request(f"Unknown operations type {op}")
    return result


def _changed(parts: list[str], op: AlterConfigOp, named: list[str]) -> list[str]:
    """Append the `named` items to a list config, or subtract them, and return the list."""
    for part in named:
        if op == AlterConfigOp.APPEND and part not in parts:
            parts.append(part)
        elif op == AlterConfigOp.SUBTRACT and part in parts:
            parts.remove(part)
    return parts


def _alter(
    image: MetadataImage,
    alteration: ConfigAlteration,
    brokers: Mapping[str, Option],
    group_limits: Mapping[str, int],
    policy: TenantTopicPolicy,
    dead_letters: DeadLetterPolicy,
) -> list[MetadataRecord] | Refusal:
    """Validate the config changes of one resource, and return their records or an error."""
    kind = alteration.resource_type
    name = alteration.name
    before = image.config(kind, name)
    lists = {ResourceType.TOPIC: topic_options(), ResourceType.BROKER: brokers}.get(ResourceType(kind), {})
    after = apply_alteration(before, alteration, lists)
    if kind == ResourceType.TOPIC and not isinstance(after, Refusal):
        managed = remote_topics.origin(before) | mirrored_topics.managed_configs(before)
        managed |= {key: before[key] for key in DECLARATION_CONFIGS if key in before}
        after = policy.bound_settings(name, managed | after if alteration.whole else after, before)
    if isinstance(after, Refusal):
        return after
    problem = group_problem(name, after, group_limits) if kind == ResourceType.GROUP else None
    problem = problem or _problem(image, kind, name, after) or dead_letters.change_problem(kind, name, after)
    if problem is not None:
        return problem
    if kind == ResourceType.TOPIC and (text := _topic_change_problem(image, name, after, policy)):
        return Refusal(ErrorCode.INVALID_CONFIG, text)
    if kind == ResourceType.TOPIC:
        after = {**after, **remote_topics.own_folder(image, name, after)}
    # Write a broker config even if it is unchanged. This makes Kafka's brokers reload any file that the config refers
    # to.
    named = {change.name for change in alteration.changes} if kind == ResourceType.BROKER else set()
    records = change_records(kind, name, before, after, always=named)
    return eligible_leader_replicas.min_isr_problem(image, records) or records


def _problem(image: MetadataImage, kind: int, name: str, settings: Mapping[str, str]) -> AlterConfigResult:
    """Validate the name and the new configs of a resource, and return an error or None."""
    if kind == ResourceType.TOPIC:
        return _topic_problem(image, name, settings)
    if kind == ResourceType.CLIENT_METRICS:
        return client_metrics_problem(name, settings)
    if kind == ResourceType.BROKER and name != CLUSTER_DEFAULT:
        return _broker_problem(name)
    return None


def _broker_problem(name: str) -> AlterConfigResult:
    """Return an error if a resource name is not a valid broker id.

    The check protects Apache Kafka's controllers. If the metadata log has a config record whose broker name is not a
    32-bit integer, they crash at every start.
    """
    if not re.fullmatch(r"[+-]?[0-9]{1,100}", name) or not -INT_MAX - 1 <= int(name) <= INT_MAX:
        return invalid_request("Unable to parse broker name as a base 10 number.")
    return invalid_request("Invalid negative broker ID.") if int(name) < 0 else None


def _topic_change_problem(
    image: MetadataImage, name: str, after: Mapping[str, str], policy: TenantTopicPolicy
) -> str | None:
    """Return why an existing topic cannot change to the configs `after`, or None if it can."""
    before = image.config(ResourceType.TOPIC, name)
    if is_conditional(before) != is_conditional(after):
        return CONDITION_FIXED
    added = {key: value for key, value in after.items() if key not in before}
    replicas = {replica for partition in image.topics_by_name[name].partitions for replica in partition.replicas}
    problem = remote_topics.change_problem(image, name, after, policy.defaults)
    problem = problem or mirrored_topics.change_problem(image, before, after)
    return problem or placement_constraints.constraint_problem(image, added, sorted(replicas))


def _topic_problem(image: MetadataImage, name: str, settings: Mapping[str, str]) -> AlterConfigResult:
    if not name:
        return invalid_request("Default topic resources are not allowed.")
    problem = topic_name_problem(name)
    if problem is not None:
        return Refusal(ErrorCode.INVALID_TOPIC_EXCEPTION, problem)
    problem = topic_config_problem(settings)
    if problem is not None:
        return Refusal(ErrorCode.INVALID_CONFIG, problem)
    if name not in image.topics_by_name:
        if remote_topics.is_tiered(settings) and (problem := remote_topics.cluster_problem(image)):
            # Kafka reports this error before it reports that the topic does not exist.
            return Refusal(ErrorCode.INVALID_CONFIG, problem)
        return Refusal(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"The topic '{name}' does not exist.")
    return None
