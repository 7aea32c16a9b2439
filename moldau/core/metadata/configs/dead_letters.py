"""Validates the dead-letter settings of share groups (KIP-1191).

Apache Kafka 4.3 does not know these settings. Its brokers would skip failed records, and its controllers would drop the
settings from snapshots. So the settings are rejected while the cluster has Kafka nodes, and Kafka nodes cannot join
while any group has a dead-letter topic. Group settings that only Moldau has are also rejected in such a mixed cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal, some_of
from moldau.core.base.options import CLUSTER_WIDE, MIB, int32_option, option, parse, table
from moldau.core.log.config import LogConfig
from moldau.core.metadata.configs.resource_configs import MOLDAU_GROUP_PREFIXES
from moldau.core.metadata.features import moldau_controllers
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.metadata.topics.placement_constraints import DEAD_LETTER_PREFIX, is_moldau_broker
from moldau.core.metadata.topics.topic_names import topic_name_problem
from moldau.core.protocol.stored.metadata import ConfigRecord
from moldau.security.tenants.tenant import Tenant, owner_of

ENABLE = "errors.deadletterqueue.group.enable"
TOPIC = "errors.deadletterqueue.topic.name"
NAME_PREFIX = "errors.deadletterqueue.topic.name.prefix"
COPY_BYTES = "moldau.share.copy.batch.max.bytes"


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLetterConfig:
    name_prefix: str = option(
        NAME_PREFIX,
        "dlq.",
        update=CLUSTER_WIDE,
        doc="The prefix that names of dead-letter topics must have, after any tenant prefix. May be empty.",
    )
    creates_topics: bool = option(
        "errors.deadletterqueue.auto.create.topics.enable",
        False,
        update=CLUSTER_WIDE,
        doc="Whether a share group's first dead letter creates its dead-letter topic.",
    )
    copy_bytes_max: int = int32_option(
        COPY_BYTES,
        8 * MIB,
        at_least=1,
        update=CLUSTER_WIDE,
        doc="A record is not copied into its dead letter if its batch decompresses to more than this many bytes. "
        "The batch's record count is limited too, to this value divided by 100.",
    )


def dead_letter_config(settings: Mapping[str, str]) -> DeadLetterConfig:
    """Extract the dead-letter config from a broker's effective settings."""
    return parse(DeadLetterConfig, {key: settings[key] for key in table(DeadLetterConfig) if key in settings})


class DeadLetterPolicy(NamedTuple):
    """Checks dead-letter settings against the cluster's metadata.

    `topics` returns a topic's effective config. `voters` holds the ids of the other voting controllers.
    """

    image: MetadataImage
    topics: Callable[[MetadataImage, str], LogConfig]
    config: DeadLetterConfig = DeadLetterConfig()
    voters: Collection[int] = ()

    def change_problem(self, kind: int, resource: str, settings: Mapping[str, str]) -> Refusal | None:
        """Return an error if a new or changed dead-letter setting of a resource is not allowed.

        Unchanged and removed settings are always accepted.
        """
        before = self.image.config(kind, resource)
        changed = {key: text.strip() for key, text in settings.items() if text != before.get(key)}
        problem = mixed_cluster_problem(self.image, changed, self.voters)
        name = changed.get(TOPIC) if kind == ResourceType.GROUP else None
        if problem is None and name and (reason := self.target_problem(resource, name, self.config.name_prefix)):
            problem = f"Invalid value for {TOPIC}: {reason}"
        return None if problem is None else Refusal(ErrorCode.INVALID_CONFIG, problem)

    def target_problem(self, group_id: str, name: str, prefix: str = "") -> str | None:
        """Return why a group cannot use a topic for its dead letters, or None if it can.

        `name` is the topic's name as the group's tenant sees it. The messages use the full name; the tenant's prefix is
        removed later, in responses to the tenant.

        `prefix` is the text with which dead-letter topic names must start. Pass it only when validating a new setting,
        because a stored topic name may no longer have that prefix. For example, `dlq.jobs` becomes `red.dlq.jobs` if
        the tenant `red` is deleted and its topics are kept.
        """
        tenant = owner_of(self.image.tenants, group_id)
        stored = name if tenant is None else tenant.prefix + name
        if problem := topic_name_problem(name) or topic_name_problem(stored):
            return problem
        if name.startswith("__"):
            return "the name starts with '__', which is reserved for internal topics"
        if not name.startswith(prefix):
            return f"the name must start with '{prefix}' ({NAME_PREFIX})"
        if owner_of(self.image.tenants, stored) is not tenant or (tenant and tenant.stored_topic(name) != stored):
            return f"the topic {stored} belongs to another owner. Choose a topic of the group's owner"
        if stored not in self.image.topics_by_name:
            missing = f"the topic {stored} does not exist. Run: moldau topic create {stored} -X {ENABLE}=true"
            return None if self.config.creates_topics else missing
        config = self.topics(self.image, stored)
        if config.compacted or config.conditional:
            return f"the topic {stored} is compacted or holds event streams. Use a topic with cleanup.policy=delete"
        if not config.takes_dead_letters:
            return f"{stored} does not allow dead letters. Run: moldau topic alter {stored} --set {ENABLE}=true"
        return None


def records_for_kept_groups(image: MetadataImage, tenant: Tenant) -> list[ConfigRecord]:
    """Return the records that add a tenant's prefix to its groups' dead-letter topic names.

    They are needed when the tenant is deleted but its topics and groups are kept.
    """
    return [
        ConfigRecord(ResourceType.GROUP, group_id, TOPIC, tenant.prefix + name)
        for (kind, group_id), settings in image.configs.items()
        if kind == ResourceType.GROUP
        and group_id.startswith(tenant.prefix)
        and (name := settings.get(TOPIC, "").strip())
    ]


def mixed_cluster_problem(image: MetadataImage, keys: Iterable[str], voters: Collection[int] = ()) -> str | None:
    """Return an error message if a key needs Moldau on every node, but some nodes may run Kafka.

    Stopped nodes count too, because they can return.
    """
    key = next((key for key in keys if key.startswith((DEAD_LETTER_PREFIX, *MOLDAU_GROUP_PREFIXES))), None)
    if key is None:
        return None
    nodes = [f"broker {id}" for id, broker in sorted(image.brokers.items()) if not is_moldau_broker(broker)]
    nodes += [f"controller {id}" for id in sorted(set(voters) - moldau_controllers(image))]
    if not nodes:
        return None
    return (
        f"{key} needs Moldau on every node. These nodes run Apache Kafka or are not registered: {some_of(nodes)}. "
        "Remove Apache Kafka's nodes first (docs/migration.md)."
    )


def kafka_node_problem(image: MetadataImage) -> Refusal | None:
    """Return the error for a joining Apache Kafka node if any group has a dead-letter topic."""
    groups = [
        repr(name)
        for (kind, name), settings in image.configs.items()
        if kind == ResourceType.GROUP and settings.get(TOPIC, "").strip()
    ]
    if not groups:
        return None
    text = (
        f"Apache Kafka's nodes cannot join, because they would not write dead letters. First remove {TOPIC} "
        f"from these groups: {some_of(sorted(groups))} (docs/migration.md)."
    )
    return Refusal(ErrorCode.UNSUPPORTED_VERSION, text)
