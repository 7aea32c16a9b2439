"""Handles CreateTopics: validates the topics, applies defaults and places the replicas.

The messages and the order of the checks follow Kafka. So for a topic with several problems, Moldau reports the same
error as Kafka.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import chain
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.ids import random_uuid
from moldau.core.log.config import RESTORE_EPOCH
from moldau.core.metadata.brokers.log_directories import default_directory
from moldau.core.metadata.configs import remote_topics
from moldau.core.metadata.configs.config_records import topic_config_problem
from moldau.core.metadata.configs.dead_letters import mixed_cluster_problem
from moldau.core.metadata.decision import Decision, MetadataRecord, MutationQuotaCheck, unlimited
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.metadata.mirrors import mirrored_topics
from moldau.core.metadata.partitions.eligible_leader_replicas import MIN_ISR_CONFIG
from moldau.core.metadata.tenants.shares import taken_by_share
from moldau.core.metadata.topics import placement_constraints, replica_placer
from moldau.core.metadata.topics.replica_placer import Placer, random_placer
from moldau.core.metadata.topics.tenant_policy import TenantTopicPolicy
from moldau.core.metadata.topics.topic_names import CLUSTER_METADATA, INTERNAL_TOPICS, collision_key, topic_name_problem
from moldau.core.metadata.topics.topic_records import OPERATIONS_MAX
from moldau.core.protocol.stored.metadata import ConfigRecord, PartitionRecord, TopicRecord

DEFAULT = -1

TOO_MANY_PARTITIONS = Refusal(ErrorCode.POLICY_VIOLATION, "Excessively large number of partitions per request.")
DUPLICATE_TOPIC = Refusal(ErrorCode.INVALID_REQUEST, "Duplicate topic name.")


class NewTopic(NamedTuple):
    """A topic to create. -1 means the broker's default; `assignments` are (partition, replicas)."""

    name: str
    num_partitions: int = DEFAULT
    replication_factor: int = DEFAULT
    assignments: Sequence[tuple[int, Sequence[int]]] = ()
    configs: Sequence[tuple[str, str | None]] = ()
    source_id: bytes = b""  # set only by a mirror, whose topics keep their ids
    leader_epoch: int = 0


class CreatedTopic(NamedTuple):
    """A topic that was created, or only validated."""

    id: bytes
    num_partitions: int
    replication_factor: int
    configs: Mapping[str, str]


class TopicDefaults(NamedTuple):
    """The broker's settings for new topics, and whether its file system ignores case.

    `min_insync_replicas` is stored in a topic that has more replicas than that. The topic can then lose one replica and
    still take writes. A cluster-wide minimum would also apply to existing topics, and to those with two replicas.
    """

    num_partitions: int = 1
    replication_factor: int = 1
    ignores_case: bool = False
    min_insync_replicas: int = 1


TopicCreationResults = dict[str, CreatedTopic | Refusal]

# Returns the requested number of random bytes.
RandomBytes = Callable[[int], bytes]


def decide_creation(
    image: MetadataImage,
    topics: Sequence[NewTopic],
    defaults: TopicDefaults,
    random: RandomBytes,
    admit: MutationQuotaCheck = unlimited,
    policy: TenantTopicPolicy | None = None,
    avoided: Collection[int] = (),
) -> Decision[TopicCreationResults]:
    """Create topics, with one result per name in request order. A rejected one does not affect the others."""
    policy = policy or TenantTopicPolicy(image)
    answers: TopicCreationResults = {}
    wanted: list[NewTopic] = []
    counts = Counter(topic.name for topic in topics)
    for topic in topics:
        if counts[topic.name] > 1:
            answers[topic.name] = DUPLICATE_TOPIC
        elif topic.name == CLUSTER_METADATA:
            text = f"Creation of internal topic {CLUSTER_METADATA} is prohibited."
            answers[topic.name] = Refusal(ErrorCode.INVALID_REQUEST, text)
        else:
            wanted.append(topic)
    if sum(_partition_count(topic, defaults) for topic in wanted) > OPERATIONS_MAX:
        answers.update({topic.name: TOO_MANY_PARTITIONS for topic in wanted})
        wanted = []
    records: list[MetadataRecord] = []
    taken = chain(INTERNAL_TOPICS, [CLUSTER_METADATA], image.topics_by_name) if defaults.ignores_case else ()
    spellings = {name.lower(): name for name in taken}
    for topic in wanted:
        bad_name = _name_refusal(image, topic.name) or _case_refusal(spellings, topic.name)
        created = bad_name or _create(image, topic, defaults, random, policy, random_placer(random, avoided))
        refused = created if isinstance(created, Refusal) else admit(created[0].num_partitions)
        if refused is not None:
            answers[topic.name] = refused
        else:
            answers[topic.name], new = created  # type: ignore[misc]
            records += new
            if defaults.ignores_case:
                spellings[topic.name.lower()] = topic.name
            policy.add_partitions(topic.name, _partition_count(topic, defaults))
    return Decision(records, {topic.name: answers[topic.name] for topic in topics})


def _partition_count(topic: NewTopic, defaults: TopicDefaults) -> int:
    """Return how many partitions a new topic counts towards the request's limit.

    A negative count is treated as 0. Otherwise it would lower the total, and let other topics exceed the limit.
    """
    if topic.assignments:
        return len(topic.assignments)
    return defaults.num_partitions if topic.num_partitions == DEFAULT else max(topic.num_partitions, 0)


def _name_refusal(image: MetadataImage, name: str) -> Refusal | None:
    problem = topic_name_problem(name)
    if problem is not None:
        return Refusal(ErrorCode.INVALID_TOPIC_EXCEPTION, problem)
    if name in image.topics_by_name:
        return Refusal(ErrorCode.TOPIC_ALREADY_EXISTS, f"Topic '{name}' already exists.")
    if image.tenants and (problem := taken_by_share(image, name)) is not None:
        return Refusal(ErrorCode.TOPIC_ALREADY_EXISTS, problem)
    form = collision_key(name)
    similar = image.similar_names.get(form) if form is not None else None
    if similar:
        text = f"Topic '{name}' collides with existing topic: {min(similar)}"
        return Refusal(ErrorCode.INVALID_TOPIC_EXCEPTION, text)
    return None


def _case_refusal(spellings: Mapping[str, str], name: str) -> Refusal | None:
    """Reject a topic name that differs only in case from an existing name, as both would share directories.

    `spellings` maps lower-case names to the existing names.
    """
    existing = spellings.get(name.lower(), name)
    if existing == name:
        return None
    text = f"Topic '{name}' differs only in case from topic '{existing}', and the broker's file system ignores case."
    return Refusal(ErrorCode.INVALID_TOPIC_EXCEPTION, text)


def _create(
    image: MetadataImage,
    topic: NewTopic,
    defaults: TopicDefaults,
    random: RandomBytes,
    policy: TenantTopicPolicy,
    place: Placer,
) -> tuple[CreatedTopic, list[MetadataRecord]] | Refusal:
    """Validate one new topic and place its replicas. Return the topic and its records, or an error."""
    configs: dict[str, str] = {}
    for key, value in topic.configs:
        if value is None:
            return Refusal(ErrorCode.INVALID_CONFIG, f"Null value not supported for topic configs: {key}")
        configs[key] = value
    bounded = policy.partitions_refusal(topic.name, _partition_count(topic, defaults)) or policy.bound_settings(
        topic.name, configs
    )
    if isinstance(bounded, Refusal):
        return bounded
    configs = bounded
    defaults = defaults._replace(replication_factor=policy.default_factor(topic.name, defaults.replication_factor))
    problem = topic_config_problem(configs) or mixed_cluster_problem(image, configs)
    problem = problem or remote_topics.creation_problem(image, topic.name, configs, policy.defaults)
    if not topic.source_id:
        problem = problem or mirrored_topics.change_problem(image, {}, configs)
    if problem is not None:
        return Refusal(ErrorCode.INVALID_CONFIG, problem)
    placed = (
        _manual_assignment(image, topic)
        if topic.assignments
        else _place_replicas(image, topic, configs, defaults, place)
    )
    if isinstance(placed, Refusal):
        return placed
    refused = policy.factor_refusal(topic.name, len(placed[0]))
    if refused is not None:
        return refused
    problem = placement_constraints.constraint_problem(image, configs, chain.from_iterable(placed))
    if problem is not None:
        return Refusal(ErrorCode.INVALID_REPLICA_ASSIGNMENT, problem)
    if 1 < defaults.min_insync_replicas < len(placed[0]):
        configs.setdefault(MIN_ISR_CONFIG, str(defaults.min_insync_replicas))
    id = topic.source_id or random_uuid(random(16))
    records: list[MetadataRecord] = [TopicRecord(name=topic.name, topic_id=id)]
    records += [
        ConfigRecord(resource_type=ResourceType.TOPIC, resource_name=topic.name, name=key, value=value)
        for key, value in configs.items()
    ]
    live = {broker.id for broker in image.live_brokers()}
    epoch = int(configs.get(RESTORE_EPOCH, topic.leader_epoch))
    records += [new_partition(image, id, index, replicas, live, epoch) for index, replicas in enumerate(placed)]
    records += remote_topics.restore_records(image, topic.name, configs)
    return CreatedTopic(id, len(placed), len(placed[0]), configs), records


def _place_replicas(
    image: MetadataImage, topic: NewTopic, configs: Iterable[str], defaults: TopicDefaults, place: Placer
) -> list[list[int]] | Refusal:
    """Choose the replicas of a new topic that has no manual assignment, or return an error."""
    if topic.replication_factor < DEFAULT or topic.replication_factor == 0:
        text = "Replication factor must be larger than 0, or -1 to use the default value."
        return Refusal(ErrorCode.INVALID_REPLICATION_FACTOR, text)
    if topic.num_partitions < DEFAULT or topic.num_partitions == 0:
        text = "Number of partitions was set to an invalid non-positive value."
        return Refusal(ErrorCode.INVALID_PARTITIONS, text)
    factor = defaults.replication_factor if topic.replication_factor == DEFAULT else topic.replication_factor
    placed = place(placement_constraints.supporting_brokers(image, configs), _partition_count(topic, defaults), factor)
    if isinstance(placed, Refusal):
        why = f"{placed.message}{placement_constraints.constraint_hint(image, configs)}"
        return Refusal(placed.code, f"Unable to replicate the partition {factor} time(s): {why}")
    return placed


def _manual_assignment(image: MetadataImage, topic: NewTopic) -> list[list[int]] | Refusal:
    """Validate a manual assignment, and return its replicas by partition."""
    specified = "A manual partition assignment was specified, but"
    if topic.replication_factor != DEFAULT:
        return Refusal(ErrorCode.INVALID_REQUEST, f"{specified} replication factor was not set to -1.")
    if topic.num_partitions != DEFAULT:
        return Refusal(ErrorCode.INVALID_REQUEST, f"{specified} numPartitions was not set to -1.")
    by_index: dict[int, list[int]] = {}
    for index, replicas in topic.assignments:
        if index in by_index:
            problem: str | None = f"Found multiple manual partition assignments for partition {index}"
        else:
            factor = len(next(iter(by_index.values()), replicas))
            problem = replica_placer.assignment_problem(image, index, replicas, factor)
        if problem is not None:
            return Refusal(ErrorCode.INVALID_REPLICA_ASSIGNMENT, problem)
        by_index[index] = list(replicas)
    if any(index not in by_index for index in range(len(by_index))):
        text = "partitions should be a consecutive 0-based integer sequence"
        return Refusal(ErrorCode.INVALID_REPLICA_ASSIGNMENT, text)
    return [by_index[index] for index in range(len(by_index))]


def new_partition(
    image: MetadataImage, topic_id: bytes, index: int, replicas: list[int], live: set[int], leader_epoch: int = 0
) -> PartitionRecord:
    """Return the record of a new partition, with its first live replica as the leader."""
    isr = [broker_id for broker_id in replicas if broker_id in live]
    return PartitionRecord(
        partition_id=index,
        topic_id=topic_id,
        replicas=replicas,
        isr=isr,
        leader=isr[0],
        leader_epoch=leader_epoch,
        partition_epoch=0,
        directories=[default_directory(image, broker_id) for broker_id in replicas],
    )
