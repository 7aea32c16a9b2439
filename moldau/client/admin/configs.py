"""Describes and alters configs with our own codec. Rejections are raised as KafkaError."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from moldau.client.errors import NotFound, raise_for_error
from moldau.client.model import ConfigDescription
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
    DescribeConfigsResult,
)
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    AlterConfigsResourceResponse,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from moldau.core.protocol.messages.list_config_resources import ListConfigResourcesRequest, ListConfigResourcesResponse
from moldau.core.protocol.mirrors import MIRROR
from moldau.core.protocol.schema import schema_of

TOPIC_RESOURCE = 2
BROKER_RESOURCE = 4
GROUP_RESOURCE = 32
# The prefixes of topic configs that name a folder in remote storage or a mirror. Tools must not copy them.
MANAGED_CONFIGS = ("moldau.remote.", "moldau.mirror")
_SET, _DELETE, _APPEND, _SUBTRACT = range(4)
TOPIC_SOURCE = 1
BROKER_SOURCE = 2
BROKER_DEFAULT_SOURCE = 3
STATIC_SOURCE = 4
GROUP_SOURCE = 8
_SOURCES = {
    TOPIC_SOURCE: "DYNAMIC_TOPIC_CONFIG",
    BROKER_SOURCE: "DYNAMIC_BROKER_CONFIG",
    BROKER_DEFAULT_SOURCE: "DYNAMIC_DEFAULT_BROKER_CONFIG",
    STATIC_SOURCE: "STATIC_BROKER_CONFIG",
    5: "DEFAULT_CONFIG",
    6: "DYNAMIC_BROKER_LOGGER_CONFIG",
    7: "DYNAMIC_CLIENT_METRICS_CONFIG",
    GROUP_SOURCE: "DYNAMIC_GROUP_CONFIG",
}


def resource_names(link: BrokerConnection, resource_type: int, unsupported: Exception) -> list[str]:
    """Return the names of the config resources of one type. Raise `unsupported` if the broker cannot list that type."""
    # Apache Kafka before 4.1 has only version 0, which has no resource types.
    if link.versions().get(schema_of(ListConfigResourcesRequest).key, (0, 0))[1] < 1:
        raise unsupported
    response = link.ask(ListConfigResourcesRequest([resource_type]), ListConfigResourcesResponse)
    if response.error_code == ErrorCode.UNSUPPORTED_VERSION:
        raise unsupported
    raise_for_error(response.error_code)
    return [row.resource_name for row in response.config_resources if row.resource_type == resource_type]


def describe_configs(
    link: BrokerConnection,
    resource_type: int,
    names: Iterable[str],
    keys: Iterable[str] | None = None,
    *,
    details: bool = False,
) -> list[DescribeConfigsResult]:
    """Return all configs of the named resources, or only `keys`. The caller must check the error codes.

    `details` adds the documentation and, for topics, the synonyms.
    """
    wanted = None if keys is None else list(keys)
    request = DescribeConfigsRequest(
        [DescribeConfigsResource(resource_type, name, wanted) for name in names],
        include_synonyms=details and resource_type == TOPIC_RESOURCE,
        include_documentation=details,
    )
    return link.ask(request, DescribeConfigsResponse).results


def describe_topic_configs(brokers: BrokerPool, name: str) -> list[ConfigDescription]:
    """Return all configs of a topic, sorted by name. Raise NotFound if the topic does not exist."""
    (result,) = describe_configs(brokers.any, TOPIC_RESOURCE, [name], details=True)
    if result.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
        raise NotFound(f"topic {name} does not exist")
    return config_descriptions(result)


def mirror_config_values(
    brokers: BrokerPool, topics: Collection[str], key: str, *, skip_denied: bool = True
) -> dict[str, str]:
    """Return the config `moldau.mirror` or `moldau.mirror.forced.epoch` of each existing topic, or "" if it is unset.

    On Moldau, reading just one of these configs requires only DESCRIBE on the topic. Apache Kafka and earlier Moldau
    releases may deny the request. They have no mirrors, so denied topics are left out by default.
    """
    skipped = {ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.INVALID_TOPIC_EXCEPTION}
    if skip_denied:
        skipped.add(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    values = {}
    for result in describe_configs(brokers.any, TOPIC_RESOURCE, topics, [key]) if topics else ():
        if result.error_code not in skipped:
            raise_for_error(result.error_code, result.error_message)
            values[result.resource_name] = next((row.value or "" for row in result.configs if row.name == key), "")
    return values


def mirrored_among(brokers: BrokerPool, topics: Collection[str]) -> set[str]:
    """Return the topics that a mirror writes. Topics that the user may not describe are left out."""
    return {topic for topic, mirror in mirror_config_values(brokers, topics, MIRROR).items() if mirror}


def describe_broker_configs(
    brokers: BrokerPool, node_id: int | None, names: Iterable[str] | None = None
) -> list[ConfigDescription]:
    """Return a broker's configs, or the cluster-wide defaults if `node_id` is None.

    The result is sorted by name. `names` limits it to the named configs.
    """
    link, resource = _broker_resource(brokers, node_id)
    (result,) = describe_configs(link, BROKER_RESOURCE, [resource], names, details=True)
    return config_descriptions(result)


class BrokerConfigSources(NamedTuple):
    """A broker's configs by source, lowest precedence first.

    `default` has the cluster-wide dynamic configs, and `own` has the dynamic configs of this broker.
    """

    static: Mapping[str, str]
    default: Mapping[str, str]
    own: Mapping[str, str]
    hides_listener_configs: bool = False


def hides_listener_configs(listed: Collection[str]) -> bool:
    """Return whether a broker hides its `listener.name.*` configs, as earlier Moldau releases do.

    The release is recognized from `listed`, the names of the configs that the broker reports.
    """
    return "moldau.event.loop" in listed and "moldau.rejoin.enable" not in listed


def broker_config_sources(brokers: BrokerPool, node_id: int) -> BrokerConfigSources:
    """Return a broker's configs by source. Overridden values are included, and secrets are omitted."""
    link, resource = _broker_resource(brokers, node_id)
    request = DescribeConfigsRequest([DescribeConfigsResource(BROKER_RESOURCE, resource, None)], include_synonyms=True)
    (result,) = link.ask(request, DescribeConfigsResponse).results
    raise_for_error(result.error_code, result.error_message)
    by_source: defaultdict[int, dict[str, str]] = defaultdict(dict)
    for config in result.configs:
        for synonym in config.synonyms:
            if synonym.value is not None:
                by_source[synonym.source][synonym.name] = synonym.value
    return BrokerConfigSources(
        by_source[STATIC_SOURCE],
        by_source[BROKER_DEFAULT_SOURCE],
        by_source[BROKER_SOURCE],
        hides_listener_configs({config.name for config in result.configs}),
    )


def hiding_nodes(sources: Mapping[int, BrokerConfigSources]) -> list[int]:
    """Return the ids of the brokers that do not report their `listener.name.*` configs."""
    return sorted(node for node, configs in sources.items() if configs.hides_listener_configs)


def comparable_configs(sources: Mapping[int, BrokerConfigSources]) -> dict[int, dict[str, str]]:
    """Return the config values to compare between brokers, by node id.

    Normally, the static values are compared. But if a config was set dynamically on any single broker, each broker's
    effective value of that config is compared.
    """
    changed = {name for configs in sources.values() for name in configs.own}
    return {
        node: {**static, **{name: default[name] for name in changed & default.keys()}, **own}
        for node, (static, default, own, _) in sources.items()
    }


def alter_configs(
    link: BrokerConnection,
    resource_type: int,
    name: str,
    setting: Mapping[str, str],
    removing: Iterable[str],
    *,
    validate_only: bool = False,
) -> None:
    """Set some configs of a resource and delete others."""
    changes = [AlterableConfig(key, _SET, value) for key, value in setting.items()]
    changes += [AlterableConfig(key, _DELETE, None) for key in removing]
    _alter(link, AlterConfigsResource(resource_type, name, changes), validate_only=validate_only)


def set_config_of_topics(link: BrokerConnection, key: str, values: Mapping[str, str]) -> None:
    """Set one config of several topics with one request. `values` is keyed by topic, and "" deletes the config."""
    resources = [
        AlterConfigsResource(TOPIC_RESOURCE, topic, [AlterableConfig(key, _SET if value else _DELETE, value or None)])
        for topic, value in values.items()
    ]
    for result in link.ask(IncrementalAlterConfigsRequest(resources), IncrementalAlterConfigsResponse).responses:
        raise_for_error(result.error_code, result.error_message, resource=f"topic {result.resource_name}")


def append_to_topics(link: BrokerConnection, key: str, items: Mapping[str, str]) -> list[AlterConfigsResourceResponse]:
    """Append an item to a config of type LIST of each topic. The caller must check the error codes."""
    resources = [
        AlterConfigsResource(TOPIC_RESOURCE, topic, [AlterableConfig(key, _APPEND, item)])
        for topic, item in items.items()
    ]
    return link.ask(IncrementalAlterConfigsRequest(resources), IncrementalAlterConfigsResponse).responses


def alter_default_list(brokers: BrokerPool, key: str, item: str, *, is_listed: bool) -> None:
    """Add an item to a cluster-wide config of type LIST, or remove it. Concurrent changes to other items are kept."""
    change = AlterableConfig(key, _APPEND if is_listed else _SUBTRACT, item)
    _alter(brokers.any, AlterConfigsResource(BROKER_RESOURCE, "", [change]), validate_only=False)


def _alter(link: BrokerConnection, resource: AlterConfigsResource, *, validate_only: bool) -> None:
    request = IncrementalAlterConfigsRequest([resource], validate_only)
    (result,) = link.ask(request, IncrementalAlterConfigsResponse).responses
    raise_for_error(result.error_code, result.error_message)


def alter_broker_configs(
    brokers: BrokerPool,
    node_id: int | None,
    setting: Mapping[str, str],
    removing: Iterable[str] = (),
    *,
    validate_only: bool = False,
) -> None:
    """Set or delete dynamic configs of a broker, or the cluster-wide defaults if `node_id` is None."""
    link, resource = _broker_resource(brokers, node_id)
    alter_configs(link, BROKER_RESOURCE, resource, setting, removing, validate_only=validate_only)


def _broker_resource(brokers: BrokerPool, node_id: int | None) -> tuple[BrokerConnection, str]:
    """Return the connection and resource name for a request about broker configs.

    Only a broker itself handles requests for its configs. Any broker handles the cluster-wide defaults (None).
    """
    return (brokers.any, "") if node_id is None else (brokers.node(node_id), str(node_id))


def config_descriptions(result: DescribeConfigsResult) -> list[ConfigDescription]:
    """Convert a DescribeConfigs result to descriptions sorted by name. Raise if the result has an error."""
    raise_for_error(result.error_code, result.error_message)
    descriptions = []
    for row in sorted(result.configs, key=lambda config: config.name):
        inherited = (synonym for synonym in row.synonyms if synonym.source != TOPIC_SOURCE)
        # Skip synonyms in hours or minutes, because the default has to be in the config's unit, milliseconds.
        default = next(
            (synonym.value for synonym in inherited if not synonym.name.endswith((".hours", ".minutes"))), None
        )
        if default is None and row.config_source not in (TOPIC_SOURCE, GROUP_SOURCE):
            default = row.value
        source = _SOURCES.get(row.config_source, "")
        descriptions.append(
            ConfigDescription(
                row.name, row.value, source, default, row.read_only, row.is_sensitive, row.documentation or ""
            )
        )
    return descriptions
