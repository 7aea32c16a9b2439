"""Reads what one login can see of the places that may have a copy of a column: topics, views, shares and sinks."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from moldau.client.admin.metadata import all_topics
from moldau.client.admin.tenants import visible_tenants
from moldau.client.config import Connection
from moldau.client.connect_rest import ConnectorStatus, connector_topics, sink_group
from moldau.client.groups.group_admin import all_groups
from moldau.client.groups.lag import SINK_GROUP_PREFIX
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.origins.store import ORIGINS_SUFFIX, read_origins
from moldau.client.pipeline.discovery import MANIFEST_SUFFIX, discover_programs, internal_by_name, topics_of
from moldau.client.views.captured_tables import decode_table
from moldau.client.views.store import read_declarations
from moldau.core.protocol.derivations import copy_of
from moldau.serialization.masks.inheritance import inherited_masks
from moldau.serialization.masks.lineage.record_parts import RecordPart, hidden_parts
from moldau.serialization.masks.origin_logins import OriginLogin
from moldau.serialization.masks.rules import MaskingRules, TopicMask


class Share(NamedTuple):
    """A topic that is shared with a tenant. `name` is the tenant's name for it, with the tenant's prefix."""

    topic: str
    tenant: str
    name: str

    def mask(self, of_topic: TopicMask, rules: MaskingRules) -> TopicMask:
        """Return the share's mask. It consists of the rules that name the share, and what the topic passes on."""
        own = {self.topic: of_topic, self.name: rules.of(self.name)}
        return inherited_masks(copy_of(self.topic, self.name), (), own.__getitem__, rules.released)[self.name]


@dataclass(frozen=True, slots=True)
class DeclaredColumns:
    """The columns that a view or a captured table declares."""

    current: frozenset[str] = frozenset()
    former: frozenset[str] = frozenset()
    key: frozenset[str] = frozenset()


class ClusterSurvey:
    """The topics, groups and shares that one login may describe. Topics have the login's own names.

    Creating the object reads the cluster, and raises MoldauError if that fails.
    """

    def __init__(self, connection: Connection, registry: str = "") -> None:
        self.login = OriginLogin(connection, registry)
        with BrokerPool(connection) as brokers:
            self.topics = all_topics(brokers)
            self._groups = all_groups(brokers).groups
        self._stored = read_origins(connection, self.topics)
        self.views = read_declarations(connection, self.topics)
        is_operator = not self.login.prefix and self.login.tenants()
        self._tenants = visible_tenants(connection, required=False) if is_operator else []

    @property
    def unreadable(self) -> list[str]:
        """The topics with origins that the login may not read. Only Apache Kafka has such topics."""
        stores = (topic for topic in self.topics.values() if topic.name.endswith(ORIGINS_SUFFIX))
        return [] if self._stored.is_in_configs else [topic.name for topic in stores if "READ" not in topic.may]

    @cached_property
    def shares(self) -> list[Share]:
        """The shares of the visible topics. Only an operator sees any."""
        return [
            Share(topic, tenant.name, tenant.stored_name(alias))
            for tenant in self._tenants
            for alias, topic in sorted(tenant.shares.items())
            if topic in self.topics
        ]

    @cached_property
    def programs(self) -> Mapping[str, str]:
        """The stream program that owns each internal topic."""
        discovered = discover_programs(self._groups, self.topics)
        owners = {topic: name for name, program in discovered.items() for topic in program.internal_topics}
        manifests = (topic for topic in self.topics if topic.endswith(MANIFEST_SUFFIX))
        names = {*discovered, *(topic.removesuffix(MANIFEST_SUFFIX) for topic in manifests)}
        for topic in internal_by_name(self.topics.values()) - owners.keys():
            if candidates := [name for name in names if topic.startswith(f"{name}-")]:
                owners[topic] = max(candidates, key=len)
        return owners

    def sinks(self, connectors: Iterable[ConnectorStatus]) -> dict[str, set[str]]:
        """Return the topics that each sink reads. A sink that is not among `connectors` is found by its group."""
        read = {name: set(topics_of(group)) for name, group in self._groups.items()}
        sinks = {
            sink.name: read.pop(sink_group(sink), set()).union(connector_topics(sink.config))
            for sink in connectors
            if sink.kind == "sink"
        }
        for prefix in ("", *(tenant.prefix for tenant in self._tenants)):
            for group, topics in read.items():
                if group.startswith(prefix + SINK_GROUP_PREFIX):
                    sinks.setdefault(prefix + group.removeprefix(prefix + SINK_GROUP_PREFIX), set()).update(topics)
        return sinks

    def as_shown(self, topic: str, mask: TopicMask, own: TopicMask) -> TopicMask:
        """Return a mask as it applies to a topic's records. `own` has the rules that name the topic or its share."""
        return mask.for_view() if own.value and topic in self.views else mask

    def columns(self, topic: str) -> DeclaredColumns:
        """Return the declared columns of a topic. Most topics declare none."""
        if view := self.views.get(topic):
            return DeclaredColumns(frozenset(view.columns), key=frozenset(view.key).union(*view.key_parts))
        if table := decode_table(topic, self._stored.views.get(topic)):
            former = frozenset(rename.old for rename in table.renames).difference(table.columns)
            return DeclaredColumns(frozenset(table.columns), former, frozenset(table.key))
        return DeclaredColumns()

    def hidden_parts(self, topic: str, mask: TopicMask) -> list[RecordPart]:
        """Return the parts of a topic's records that a mask hides."""
        columns = self.columns(topic)
        return hidden_parts(mask, () if topic in self.views else columns.key, columns.former)  # a view's key is unnamed
