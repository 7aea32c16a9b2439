"""Reads and alters group configs. They can be set before a group exists, and they outlive the group."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from moldau.client.admin.configs import (
    GROUP_RESOURCE,
    alter_configs,
    config_descriptions,
    describe_configs,
    resource_names,
)
from moldau.client.errors import UnsupportedApi, raise_for_error
from moldau.client.model import ConfigDescription
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import KafkaError

OFFSET_RESET = "share.auto.offset.reset"
ISOLATION_LEVEL = "share.isolation.level"
DEAD_LETTER_TOPIC = "errors.deadletterqueue.topic.name"
DEAD_LETTER_COPY = "errors.deadletterqueue.copy.record.enable"
ACCEPTS_DEAD_LETTERS = "errors.deadletterqueue.group.enable"  # set on the dead-letter topic, not on the group
SHARE_PREFIXES = ("share.", "moldau.share.", "errors.deadletterqueue.")  # prefixes of the share group configs


def configured_groups(brokers: BrokerPool) -> list[str]:
    """Return the names of the groups that have configs set.

    Raise UnsupportedApi before Kafka 4.1, and KafkaError on a rejection.
    """
    unsupported = UnsupportedApi("this cluster cannot list the groups that have configs")
    return sorted(resource_names(brokers.any, GROUP_RESOURCE, unsupported))


def describe_group_configs(brokers: BrokerPool, group: str) -> list[ConfigDescription]:
    """Return all configs of a group, sorted by name, including those that apply to other group types.

    Raise KafkaError on a rejection.
    """
    (result,) = describe_configs(brokers.any, GROUP_RESOURCE, [group], details=True)
    raise_for_error(result.error_code, result.error_message, resource=f"group {group}")
    return config_descriptions(result)


def own_group_configs(link: BrokerConnection, groups: Sequence[str]) -> dict[str, dict[str, str]]:
    """Return the configs that are set for each group. Omit groups whose configs the user may not describe."""
    return {
        result.resource_name: {entry.name: entry.value or "" for entry in config_descriptions(result) if entry.own}
        for result in (describe_configs(link, GROUP_RESOURCE, groups, details=True) if groups else ())
        if not result.error_code
    }


def alter_group_configs(
    brokers: BrokerPool,
    group: str,
    setting: Mapping[str, str],
    removing: Iterable[str] = (),
    *,
    validate_only: bool = False,
) -> None:
    """Set some configs of a group and reset others to their defaults. Raise KafkaError on a rejection."""
    try:
        alter_configs(brokers.any, GROUP_RESOURCE, group, setting, removing, validate_only=validate_only)
    except KafkaError as error:
        raise_for_error(error.code, error.message, resource=f"group {group}")
