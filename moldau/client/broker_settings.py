"""The settings of a broker as it tells them, and changes to those that need no restart. Over `wire`.

Refusals come out as KafkaError.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from moldau.client.wire import Brokers, checked
from moldau.client.wire_topics import SOURCES
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)

BROKER = 4  # Kafka's number of the kind of resource
EVERY_BROKER = ""
_SET, _DELETE = 0, 1
DYNAMIC = frozenset({"DYNAMIC_BROKER_CONFIG", "DYNAMIC_DEFAULT_BROKER_CONFIG"})


@dataclass(frozen=True, slots=True)
class BrokerSetting:
    """`value` is None for secrets. `source` in Kafka's words: STATIC_BROKER_CONFIG, DEFAULT_CONFIG and so on."""

    name: str
    value: str | None
    source: str
    read_only: bool
    sensitive: bool
    documentation: str

    @property
    def is_default(self) -> bool:
        return self.source == "DEFAULT_CONFIG"

    @property
    def is_dynamic(self) -> bool:
        """Whether it was set while the broker ran, and can be taken back."""
        return self.source in DYNAMIC


def broker_settings(brokers: Brokers, node_id: int | None, names: Iterable[str] | None = None) -> list[BrokerSetting]:
    """The settings of one broker, or with None the cluster-wide defaults, by name; all, or `names` of them."""
    resource = EVERY_BROKER if node_id is None else str(node_id)
    asked = DescribeConfigsResource(BROKER, resource, None if names is None else list(names))
    request = DescribeConfigsRequest([asked], include_documentation=True)
    link = brokers.any if node_id is None else brokers.node(node_id)
    (answer,) = link.ask(request, DescribeConfigsResponse).results
    checked(answer.error_code, answer.error_message)
    return [
        BrokerSetting(
            *(each.name, each.value, SOURCES.get(each.config_source, "")),
            *(each.read_only, each.is_sensitive, each.documentation or ""),
        )
        for each in sorted(answer.configs, key=lambda config: config.name)
    ]


def alter_broker_settings(
    brokers: Brokers,
    node_id: int | None,
    setting: Mapping[str, str],
    removing: Iterable[str] = (),
    *,
    validate_only: bool = False,
) -> None:
    """Set or take back settings of one broker, or with None of all."""
    changes = [AlterableConfig(name, _SET, value) for name, value in setting.items()]
    changes += [AlterableConfig(name, _DELETE, None) for name in removing]
    resource = AlterConfigsResource(BROKER, EVERY_BROKER if node_id is None else str(node_id), changes)
    asked = brokers.any if node_id is None else brokers.node(node_id)
    request = IncrementalAlterConfigsRequest([resource], validate_only)
    (answer,) = asked.ask(request, IncrementalAlterConfigsResponse).responses
    checked(answer.error_code, answer.error_message)
