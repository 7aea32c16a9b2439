"""Decides how a mirror creates or updates its copy of a source topic.

The copy has the source's topic id. Its leader epoch is never below the source's. The copied batches keep the source's
epochs, and followers and consumers reject an epoch that is higher than the partition's current one.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.config import LogConfig
from moldau.core.metadata.configs import remote_topics
from moldau.core.metadata.configs.config_records import change_records, topic_config_problem, topic_options
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType, TopicImage
from moldau.core.metadata.mirrors.mirrored_topics import mirror_of, name_prefix
from moldau.core.metadata.mirrors.topic_configs import copied_configs, fallback_configs
from moldau.core.metadata.partitions.new_history import epoch_records, first_epoch, highest_epoch
from moldau.core.metadata.topics.partition_creation import NewPartitions, decide_partition_creation
from moldau.core.metadata.topics.replica_placer import usable_brokers
from moldau.core.metadata.topics.tenant_policy import TenantTopicPolicy
from moldau.core.metadata.topics.topic_creation import NewTopic, TopicDefaults, decide_creation
from moldau.core.protocol.mirrors import MIRROR, SCHEMAS_TOPIC, MirrorConfig, MirrorProblem, is_copied
from moldau.core.protocol.stored.metadata import RemoveTopicRecord

Outcome = list[MetadataRecord] | MirrorProblem


class SourceTopic(NamedTuple):
    """A topic at a mirror's source."""

    name: str
    id: bytes
    leader_epochs: tuple[int, ...]  # by partition
    replication_factor: int
    overrides: Mapping[str, str]  # the configs that are set on the topic itself
    effective: Mapping[str, str]  # all configs, including the defaults
    hides_configs: bool = False


@dataclass(frozen=True, slots=True)
class TopicSync:
    """Decides the changes for one topic of a mirror. Append the records of one step before deciding the next."""

    mirror: str
    config: MirrorConfig
    source: SourceTopic
    defaults: TopicDefaults
    random: Callable[[int], bytes]
    wall_ms: int

    @property
    def name(self) -> str:
        """The topic's name in this cluster."""
        return name_prefix(self.config) + self.source.name

    def delete_replaced(self, image: MetadataImage, _policy: TenantTopicPolicy) -> Outcome:
        """Delete the local copy of a topic that the source has recreated, if the copy is safe to discard.

        That is the case for topics that match the mirror's `topics.transient`, and for changelogs of stream programs.
        """
        if mirror_of(image, self.name) != self.mirror or image.topics_by_name[self.name].id == self.source.id:
            return []
        if re.fullmatch(self.config.transient_topics, self.source.name) or self._is_program_changelog(image):
            return [RemoveTopicRecord(topic_id=image.topics_by_name[self.name].id)]
        return []

    def create_or_adopt(self, image: MetadataImage, policy: TenantTopicPolicy) -> Outcome:
        """Create the local copy of the topic, or make an existing copy read-only.

        This step must succeed before partitions are added or configs are updated.
        """
        local = image.topics_by_name.get(self.name)
        if local is None:
            return self._create(image, policy)
        owner = mirror_of(image, self.name)
        if owner not in ("", self.mirror):
            return self._problem(f"mirror {owner} already writes this topic; add it to topics.exclude")
        if local.id != self.source.id:
            why = "the topic was recreated at the source" if owner else "a different topic with this name exists here"
            if not owner and self.source.name == SCHEMAS_TOPIC:
                why = (
                    "a registry has already created it here. If `moldau schema list` shows nothing that you need, "
                    f"replace it with `moldau mirror repair {self.mirror}`; otherwise add it to topics.exclude"
                )
            return self._problem(why, is_conflict=True)
        if not owner and (problem := self._adoption_problem(local)):
            return problem
        records: list[MetadataRecord] = []
        if not owner:
            records += change_records(ResourceType.TOPIC, self.name, {}, {MIRROR: self.mirror})
        pairs = zip(self.source.leader_epochs, local.partitions, strict=False)
        if not owner or any(epoch > partition.leader_epoch for epoch, partition in pairs):
            known_epoch = max(highest_epoch([local]), *self.source.leader_epochs)
            epoch = first_epoch(known_epoch, self.wall_ms)
            if MIRROR in self.source.overrides:
                # The source's topic is itself a mirror, possibly of this topic. Raise the epoch only as far as needed.
                # If each cluster jumped ahead of the other, their epochs would rise forever.
                epoch = max(highest_epoch([local]) + 1, known_epoch)
            records += epoch_records([local], epoch)
        return records

    def add_partitions(self, image: MetadataImage, policy: TenantTopicPolicy) -> Outcome:
        """Add the partitions that the source has gained."""
        count = len(self.source.leader_epochs)
        if count <= len(image.topics_by_name[self.name].partitions):
            return []
        growth = NewPartitions(self.name, count, by_mirror=True)
        decision = decide_partition_creation(image, [growth], self.random, policy=policy)
        return self._problem(refusal) if (refusal := decision.answer[self.name]) else decision.records

    def update_configs(self, image: MetadataImage, policy: TenantTopicPolicy) -> Outcome:
        """Copy the source's topic configs, and keep those that are local."""
        if self.source.hides_configs:
            return []
        before = image.config(ResourceType.TOPIC, self.name)
        kept = {key: text for key, text in before.items() if not is_copied(self.config, key)}
        after = policy.bound_settings(self.name, kept | self._copied_configs(policy), before)
        if isinstance(after, Refusal):
            return self._problem(after)
        if after == before:
            return []
        why = topic_config_problem(after) or remote_topics.change_problem(image, self.name, after, policy.defaults)
        if why:
            return self._problem(Refusal(ErrorCode.INVALID_CONFIG, why))
        return change_records(ResourceType.TOPIC, self.name, before, after)

    def _is_program_changelog(self, image: MetadataImage) -> bool:
        """Return whether this topic is the changelog of a stream program.

        It must be a compacted topic named `APP-NAME-changelog`, and the mirror must also copy `APP-program-manifest`.
        """
        *words, suffix = self.name.split("-")
        configs = (image.config(ResourceType.TOPIC, self.name), self.source.overrides)
        if suffix != "changelog" or not all("compact" in config.get("cleanup.policy", "") for config in configs):
            return False
        apps = ("-".join(words[:count]) for count in range(1, len(words)))
        return any(mirror_of(image, f"{app}-program-manifest") == self.mirror for app in apps)

    def _create(self, image: MetadataImage, policy: TenantTopicPolicy) -> Outcome:
        source = self.source
        if twin := image.topics_by_id.get(source.id):
            return self._problem(f"this cluster already has a copy of the topic, under the name {twin.name}")
        preferred = max(source.replication_factor, self.defaults.replication_factor)
        factor = policy.default_factor(self.name, min(preferred, len(usable_brokers(image.brokers.values()))))
        topic = NewTopic(
            self.name,
            len(source.leader_epochs),
            self.config.replication_factor or factor,
            configs=[*self._copied_configs(policy).items(), (MIRROR, self.mirror)],
            source_id=source.id,
            leader_epoch=first_epoch(max(0, *source.leader_epochs), self.wall_ms),
        )
        decision = decide_creation(image, [topic], self.defaults, self.random, policy=policy)
        result = decision.answer[self.name]
        return self._problem(result) if isinstance(result, Refusal) else decision.records

    def _adoption_problem(self, local: TopicImage) -> MirrorProblem | None:
        """Return why an existing local topic cannot become a mirror of the source's topic, or None if it can.

        Both topics have the same id. The local topic may become read-only only if the source has taken over from it.
        Otherwise, a mirror that was set up in the wrong direction would block writes in the cluster that is in use.
        """
        source = self.source
        if source.hides_configs:
            return self._problem("it exists here, and the source may have only a copy; allow describe-configs there")
        if MIRROR in source.overrides:
            return self._problem(f"the source has only a copy; promote mirror {source.overrides[MIRROR]} there first")
        if highest_epoch([local]) >= max(source.leader_epochs):
            return self._problem("it was promoted or restored here, and may be newer than the source", is_conflict=True)
        if len(local.partitions) > len(source.leader_epochs):
            return self._problem("it has more partitions here than at the source", is_conflict=True)
        return None

    def _copied_configs(self, policy: TenantTopicPolicy) -> dict[str, str]:
        """Return the source's configs that the copy needs. Configs that Moldau does not have are left out."""
        source = self.source
        if source.hides_configs:
            wanted = fallback_configs(source.name)
        else:
            wanted = copied_configs(source.overrides, source.effective, policy.defaults or LogConfig())
        return {key: text for key, text in wanted.items() if is_copied(self.config, key)}

    def _problem(self, why: str | Refusal, *, is_conflict: bool = False) -> MirrorProblem:
        text = why if isinstance(why, str) else why.message or why.code.name
        if isinstance(why, Refusal) and any(key in text for key in topic_options()):
            text += " (a setting that is listed in topic.configs.local is not copied)"
        return MirrorProblem(f"topic {self.name}: {text}", self.name if is_conflict else "")
