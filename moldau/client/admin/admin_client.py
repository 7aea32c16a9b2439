"""The admin interface of commands and workers for topics and groups. It returns plain values.

It sends requests through confluent-kafka's AdminClient, and through our own codec where that lacks an API or a field,
or may crash (see `coordinator_client`).
Every call blocks for at most the connection's `timeout_s`, and retries while a coordinator is loading or moving.
Rejections are raised as KafkaException (by the codec as KafkaError), missing resources as NotFound.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from typing import Any, TypeVar

from confluent_kafka import (
    OFFSET_INVALID,
    ConsumerGroupTopicPartitions,
    KafkaException,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ConfigSource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
    ResourceType,
)

from moldau.client.admin.propagation import retry_while
from moldau.client.admin.replication_factor import BROKER_DEFAULT, FACTOR_REJECTED, PREFERRED, factors_to_try
from moldau.client.admin.topic_bounds import within_bound
from moldau.client.config import Connection
from moldau.client.diagnostics.authorization_errors import CLUSTER, GROUP, TOPIC, explain_authorization
from moldau.client.diagnostics.connectivity import FailureWatch
from moldau.client.diagnostics.read_errors import read_error
from moldau.client.errors import (
    COORDINATOR_NOT_READY,
    UNKNOWN_TOPIC,
    NotFound,
    OffsetsUnknown,
    require_offsets,
    require_time_offsets,
)
from moldau.client.groups import group_admin
from moldau.client.groups.coordinator_client import CoordinatorClient
from moldau.client.groups.group_configs import describe_group_configs
from moldau.client.model import (
    BrokerNode,
    ConfigDescription,
    GroupDescription,
    MemberDescription,
    PartitionInfo,
    PartitionKey,
    TopicDescription,
)
from moldau.client.net.authentication import can_log_in
from moldau.client.net.broker_pool import BrokerPool, ask_cluster
from moldau.client.net.tls_renewal import RenewedClient
from moldau.core.base.errors import ConfigError, ErrorCode, KafkaError, MoldauError
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse

T = TypeVar("T")

_RETRY_S = 0.05
# How often a call that waits polls the client's errors.
_CHECK_EVERY_S = 0.25
_NO_LEADER = frozenset({ErrorCode.LEADER_NOT_AVAILABLE, ErrorCode.NOT_LEADER_OR_FOLLOWER})

_EARLIEST = OffsetSpec.earliest()  # type: ignore[no-untyped-call]
_LATEST = OffsetSpec.latest()  # type: ignore[no-untyped-call]

_URL_SAFE = str.maketrans("+/", "-_")


@dataclass(frozen=True, slots=True)
class ClusterDescription:
    """`controller` is -1 if there is none. In KRaft it is a broker that forwards requests, not the quorum's leader."""

    id: str
    controller: int
    brokers: tuple[BrokerNode, ...]


class Admin:
    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._timeout_s = connection.timeout_s
        self._watch = FailureWatch(connection)
        self._clients = RenewedClient(connection.settings, partial(connection.admin, {"error_cb": self._watch}))
        # None with a login that only librdkafka supports.
        self._coordinator = (
            CoordinatorClient(connection, self._watch.check) if can_log_in(connection.settings) else None
        )

    @property
    def _admin(self) -> AdminClient:
        return self._clients.get()

    @property
    def tenant(self) -> str:
        """As `Connection.tenant`."""
        return self._connection.tenant

    def id(self) -> str:
        return str(self._admin.list_topics(timeout=self._timeout_s).cluster_id or "")

    def topics(self, names: Sequence[str] | None = None) -> list[TopicDescription]:
        """The named topics, or all of them sorted by name. Raises NotFound for the first one that is missing."""
        wanted = sorted(self._admin.list_topics(timeout=self._timeout_s).topics) if names is None else list(names)
        if not wanted:
            return []
        found: list[TopicDescription] = []
        futures = self._admin.describe_topics(TopicCollection(wanted), request_timeout=self._timeout_s)
        for name, future in futures.items():
            try:
                found.append(_topic(self._topic_result(name, future)))
            except NotFound:
                if names is not None:
                    raise  # else it was deleted after it was listed
        return found

    def partition_counts(self, names: Collection[str]) -> dict[str, int]:
        """The number of partitions by topic. Topics that are missing, invalid or hidden by ACLs are left out."""
        unusable = (*UNKNOWN_TOPIC, ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.INVALID_TOPIC_EXCEPTION)
        counts = {}
        futures = self._admin.describe_topics(TopicCollection(list(names)), request_timeout=self._timeout_s)
        for name, future in futures.items():
            try:
                counts[name] = len(self._result(future).partitions)
            except KafkaException as error:
                if error.args[0].code() not in unusable:
                    raise
        return counts

    def has_topic(self, name: str) -> bool:
        try:
            return bool(self.topics([name]))
        except NotFound:
            return False

    def new_topics(self, names: Sequence[str]) -> list[TopicDescription]:
        """Wait for topics that were just created: brokers learn of them after the controller has responded."""
        return retry_while(NotFound, lambda: self.topics(names), self._timeout_s)

    def create_topic(
        self,
        name: str,
        partitions: int,
        replication_factor: int,
        configs: Mapping[str, str],
        *,
        validate_only: bool = False,
    ) -> None:
        """-1 partitions or replicas means the broker's default."""
        with _changing("create", name, *configs, *configs.values()):
            new = NewTopic(name, num_partitions=partitions, replication_factor=replication_factor, config=dict(configs))
            self._with_retries(
                lambda: self._admin.create_topics([new], validate_only=validate_only, **self._limits())[name]
            )

    def create_replicated_topic(
        self, name: str, partitions: int, replication_factor: int, configs: Mapping[str, str]
    ) -> None:
        """Create a topic of our own layers. -1 replicas: three or the cluster's higher default, brokers permitting.

        A config outside the bounds of the topic's tenant gets the nearest value inside them.
        """
        while True:
            try:
                self._create_with_best_factor(name, partitions, replication_factor, configs)
                return
            except KafkaException as error:
                bounded = within_bound(name, configs, error.args[0].str())
                if bounded is None:
                    raise
                configs = bounded

    def create_unless_exists(
        self, name: str, partitions: int, replication_factor: int, configs: Mapping[str, str]
    ) -> bool:
        """As `create_replicated_topic`, for a topic that other processes create too. Returns whether this call did."""
        try:
            self.create_replicated_topic(name, partitions, replication_factor, configs)
        except KafkaException as error:
            if error.args[0].code() != ErrorCode.TOPIC_ALREADY_EXISTS:
                raise
            return False
        return True

    def _create_with_best_factor(
        self, name: str, partitions: int, replication_factor: int, configs: Mapping[str, str]
    ) -> None:
        factors = [replication_factor]
        if replication_factor == BROKER_DEFAULT:
            factors = factors_to_try(self._default_factor(name))
        for factor in factors:
            try:
                self.create_topic(name, partitions, factor, configs)
                return
            except KafkaException as error:
                if factor == factors[-1] or error.args[0].code() not in FACTOR_REJECTED:
                    raise

    def _default_factor(self, name: str) -> int:
        """The factor that a dry run reports, or -1. It needs no cluster ACL, but librdkafka hides its result."""
        if len(self.description().brokers) <= PREFERRED:
            return BROKER_DEFAULT
        request = CreateTopicsRequest([CreatableTopic(name, 1, BROKER_DEFAULT)], int(self._timeout_s * 1000), True)
        try:
            return ask_cluster(self._connection, request, CreateTopicsResponse).topics[0].replication_factor
        except MoldauError:  # such as a login that only librdkafka supports; creating the topic reports real failures
            return BROKER_DEFAULT

    def delete_topic(self, name: str) -> None:
        with _changing("delete", name):
            self._with_retries(lambda: self._admin.delete_topics([name], **self._limits())[name])

    def topic_configs(self, name: str) -> list[ConfigDescription]:
        with explain_authorization("describe-configs", TOPIC, name):
            return self._configs(ConfigResource(ResourceType.TOPIC, name))

    def require_compacted(self, name: str, consequence: str) -> None:
        """Raise ConfigError unless the topic is only compacted. `consequence` says what its retention would do."""
        policy = next(
            (config.value for config in self.topic_configs(name) if config.name == "cleanup.policy"), "compact"
        )
        if policy != "compact":
            raise ConfigError(
                f"topic {name} has cleanup.policy={policy}, so {consequence}; "
                f"`moldau topic alter {name} --set cleanup.policy=compact` fixes it"
            )

    def broker_configs(self, node_id: int) -> list[ConfigDescription]:
        with explain_authorization("describe-configs", CLUSTER):
            return self._configs(ConfigResource(ResourceType.BROKER, str(node_id)))

    def alter_topic(
        self, name: str, setting: Mapping[str, str], removing: Sequence[str], *, validate_only: bool
    ) -> None:
        """Set some configs of a topic and reset others to their defaults."""
        resource = ConfigResource(ResourceType.TOPIC, name)
        for key, value in setting.items():
            resource.add_incremental_config(ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET))
        for key in removing:
            resource.add_incremental_config(ConfigEntry(key, None, incremental_operation=AlterConfigOpType.DELETE))
        with _changing("alter-configs", name, *setting, *setting.values(), *removing):
            self._with_retries(
                lambda: self._admin.incremental_alter_configs(
                    [resource], validate_only=validate_only, request_timeout=self._timeout_s
                )[resource]
            )

    def add_partitions(self, name: str, total: int, *, validate_only: bool) -> None:
        """Increase a topic's partition count to `total`."""
        with _changing("alter", name):
            new = NewPartitions(name, total)
            self._with_retries(
                lambda: self._admin.create_partitions([new], validate_only=validate_only, **self._limits())[name]
            )

    def delete_records(self, before: Mapping[PartitionKey, int]) -> dict[PartitionKey, int]:
        """Delete the records before an offset (-1: all). Returns the new log start offsets."""
        asked = [TopicPartition(topic, partition, offset) for (topic, partition), offset in before.items()]
        if not asked:
            return {}
        answers = self._admin.delete_records(asked, **self._limits())
        return {(at.topic, at.partition): self._result(future).low_watermark for at, future in answers.items()}

    def description(self) -> ClusterDescription:
        answer = self._with_retries(lambda: self._admin.describe_cluster(request_timeout=self._timeout_s))
        nodes = tuple(
            sorted(
                (BrokerNode(node.id, node.host, node.port, node.rack) for node in answer.nodes), key=attrgetter("id")
            )
        )
        return ClusterDescription(answer.cluster_id, answer.controller.id if answer.controller else -1, nodes)

    def offsets(self, partitions: Iterable[PartitionKey], *, latest: bool) -> dict[PartitionKey, int]:
        """The log start offset or the end offset of each partition, except those without a leader that responds."""
        return self._list_offsets(dict.fromkeys(partitions, _LATEST if latest else _EARLIEST))

    def required_offsets(self, partitions: Collection[PartitionKey], *, latest: bool) -> dict[PartitionKey, int]:
        """As `offsets`, for all partitions. Waits for leaders, as of a new topic. Raises OffsetsUnknown."""

        def look_up() -> dict[PartitionKey, int]:
            offsets = self.offsets(partitions, latest=latest)
            require_offsets(partitions, offsets)
            return offsets

        return retry_while(OffsetsUnknown, look_up, self._timeout_s)

    def groups(self) -> list[GroupDescription]:
        """Every consumer group, sorted by name, without members. Raises the first error of any broker."""
        listing = self._with_retries(lambda: self._admin.list_consumer_groups(request_timeout=self._timeout_s))
        if listing.errors:
            raise KafkaException(listing.errors[0])
        states = {group.group_id: _lower_name(group.state) for group in listing.valid}
        # librdkafka has no names for some states of KIP-848 groups.
        if "unknown" in states.values() and can_log_in(self._connection.settings):
            states |= group_admin.group_states(self._connection)
        return [
            GroupDescription(group.group_id, states[group.group_id], _lower_name(group.type))
            for group in sorted(listing.valid, key=attrgetter("group_id"))
        ]

    def group(self, name: str) -> GroupDescription:
        """A consumer group. Raises NotFound. Older brokers report an unknown group as dead."""
        try:
            with explain_authorization("describe", GROUP, name):
                group = self._describe_group(name)
        except KafkaException as error:
            if error.args[0].code() == ErrorCode.GROUP_ID_NOT_FOUND:
                raise NotFound(f"group {name} does not exist") from None
            raise
        if group.state == "dead":
            raise NotFound(f"group {name} does not exist")
        return group

    def _describe_group(self, name: str) -> GroupDescription:
        if self._coordinator is not None:
            return self._coordinator.describe(name)
        describe = partial(self._admin.describe_consumer_groups, [name], request_timeout=self._timeout_s)
        return _group(self._with_retries(lambda: describe()[name]))

    @property
    def reads_share_groups(self) -> bool:
        """False with a login that only librdkafka supports, whose admin client does not know share groups."""
        return can_log_in(self._connection.settings)

    def share_groups(self) -> list[GroupDescription] | None:
        """Every share group, without members. None with a login that only librdkafka supports."""
        if not self.reads_share_groups:
            return None
        with BrokerPool(self._connection) as brokers:
            return group_admin.share_groups(brokers)

    def share_group(self, name: str) -> GroupDescription | None:
        """A share group with its offsets. None if there is none, or with a login that only librdkafka supports."""
        if not self.reads_share_groups:
            return None
        with BrokerPool(self._connection) as brokers:
            return group_admin.find_share_group(brokers, name)

    def group_configs(self, name: str) -> dict[str, str]:
        """The configs that are set for a group, which need not exist. Raises KafkaError."""
        with BrokerPool(self._connection) as brokers:
            return {entry.name: entry.value or "" for entry in describe_group_configs(brokers, name) if entry.own}

    def committed(self, group: str) -> dict[PartitionKey, int]:
        """Every offset the group has committed."""
        return {key: offset for key, (offset, _) in self.committed_with_metadata(group).items()}

    def committed_with_metadata(self, group: str, *, stable: bool = False) -> dict[PartitionKey, tuple[int, str]]:
        """Every offset the group has committed, and its metadata. `stable` waits for open transactions."""
        asked = ConsumerGroupTopicPartitions(group)
        with explain_authorization("describe", GROUP, group):
            if self._coordinator is not None:
                return self._coordinator.committed(group, stable=stable)
            answer = self._with_retries(
                lambda: self._admin.list_consumer_group_offsets(
                    [asked], require_stable=stable, request_timeout=self._timeout_s
                )[group]
            )
        return {
            (item.topic, item.partition): (item.offset, item.metadata or "")
            for item in answer.topic_partitions
            if item.offset >= 0
        }

    def offsets_at(self, times: Mapping[PartitionKey, int]) -> dict[PartitionKey, int]:
        """The first offset at or after a timestamp (ms) in each partition; -1 if no record is that new.

        Raises OffsetsUnknown.
        """
        offsets = self._list_offsets({key: OffsetSpec.for_timestamp(ms) for key, ms in times.items()})
        require_time_offsets(times, offsets)
        return offsets

    def commit(
        self, group: str, offsets: Mapping[PartitionKey, int], metadata: Mapping[PartitionKey, str] | None = None
    ) -> None:
        """Set committed offsets of a group without members. Raises the first error of a partition."""
        wanted = [TopicPartition(*key, offset, metadata[key] if metadata else "") for key, offset in offsets.items()]
        asked = [ConsumerGroupTopicPartitions(group, wanted)]

        def check(answer: ConsumerGroupTopicPartitions) -> None:
            for part in answer.topic_partitions or ():
                if part.error is not None:
                    raise KafkaException(part.error)

        with explain_authorization("read", GROUP, group):
            if self._coordinator is not None:
                self._coordinator.commit(group, offsets, metadata or {})
                return
            self._with_retries(
                lambda: self._admin.alter_consumer_group_offsets(asked, request_timeout=self._timeout_s)[group], check
            )

    def delete_group(self, name: str) -> None:
        """Delete a group that has no members, and its offsets."""
        with explain_authorization("delete", GROUP, name):
            if self._coordinator is not None:
                self._coordinator.delete(name)
                return
            self._with_retries(
                lambda: self._admin.delete_consumer_groups([name], request_timeout=self._timeout_s)[name]
            )

    def delete_offsets(self, group: str, partitions: Iterable[PartitionKey]) -> None:
        """Delete committed offsets. Raises the first partition's error; the other offsets are deleted."""
        with BrokerPool(self._connection) as brokers:
            group_admin.delete_offsets(brokers, group, partitions)

    def _list_offsets(self, specs: Mapping[PartitionKey, OffsetSpec]) -> dict[PartitionKey, int]:
        if not specs:
            return {}
        wanted = {TopicPartition(*key): spec for key, spec in specs.items()}
        offsets: dict[PartitionKey, int] = {}
        for key, future in self._admin.list_offsets(wanted, request_timeout=self._timeout_s).items():
            try:
                offset = self._result(future).offset
            except KafkaException as error:
                if error.args[0].code() not in _NO_LEADER:
                    raise read_error(error.args[0], f"{key.topic}-{key.partition}") from None
            else:
                if offset != OFFSET_INVALID:  # librdkafka's result, without an error, if the request to a leader fails
                    offsets[key.topic, key.partition] = offset
        return offsets

    def _configs(self, resource: ConfigResource) -> list[ConfigDescription]:
        entries = self._with_retries(
            lambda: self._admin.describe_configs([resource], request_timeout=self._timeout_s)[resource]
        )
        return [
            ConfigDescription(key, entry.value, ConfigSource(entry.source).name)
            for key, entry in sorted(entries.items())
        ]

    def _limits(self) -> dict[str, float]:
        return {"request_timeout": self._timeout_s, "operation_timeout": self._timeout_s}

    def _topic_result(self, name: str, future: Future[Any]) -> Any:
        try:
            with explain_authorization("describe", TOPIC, name):
                return self._result(future)
        except KafkaException as error:
            if error.args[0].code() in UNKNOWN_TOPIC:
                raise NotFound(f"topic {name} does not exist") from None
            raise

    def _result(self, future: Future[T]) -> T:
        """The future's result. Raises AdvertisedUnreachable or LogDirUnwritable if further waiting cannot help."""
        began_s = time.monotonic()
        while True:
            try:
                return future.result(_CHECK_EVERY_S)
            except TimeoutError:
                self._admin.poll(0)
                self._watch.check(time.monotonic() - began_s)

    def _with_retries(self, ask: Callable[[], Future[T]], check: Callable[[T], None] = lambda _: None) -> T:
        """`check` raises the errors that a response contains."""
        began_s = time.monotonic()
        while True:
            try:
                answer = self._result(ask())
                check(answer)
                return answer
            except KafkaException as error:
                waited_s = time.monotonic() - began_s
                if error.args[0].code() not in COORDINATOR_NOT_READY or waited_s > self._timeout_s:
                    raise
            self._watch.check(waited_s)
            time.sleep(_RETRY_S)


@contextmanager
def _changing(operation: str, topic: str, *texts: str) -> Iterator[None]:
    """Guard a change to a topic: librdkafka truncates text at NUL, and raises ValueError for counts out of range."""
    if any("\0" in text for text in (topic, *texts)):
        raise KafkaError(ErrorCode.INVALID_REQUEST, "topic names and configs must not contain NUL characters")
    try:
        with explain_authorization(operation, TOPIC, topic):
            yield
    except UnicodeError:
        raise
    except ValueError as error:
        raise KafkaError(ErrorCode.INVALID_REQUEST, str(error)) from None
    except KafkaException as error:
        if error.args[0].code() == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            raise NotFound(f"topic {topic} does not exist") from None
        raise


def _topic(answer: Any) -> TopicDescription:
    partitions = tuple(
        PartitionInfo(
            id=part.id,
            leader=part.leader.id if part.leader is not None else -1,
            replicas=tuple(node.id for node in part.replicas),
            isr=tuple(node.id for node in part.isr),
        )
        for part in sorted(answer.partitions, key=lambda part: part.id)
    )
    # librdkafka prints ids in plain base64, Kafka in URL-safe base64.
    topic_id = str(answer.topic_id).translate(_URL_SAFE)
    return TopicDescription(answer.name, topic_id, answer.is_internal, partitions)


def _group(answer: Any) -> GroupDescription:
    members = tuple(
        MemberDescription(
            id=member.member_id,
            client_id=member.client_id,
            host=member.host,
            instance_id=member.group_instance_id,
            assignment=tuple(sorted((part.topic, part.partition) for part in member.assignment.topic_partitions)),
        )
        for member in answer.members
    )
    return GroupDescription(
        name=answer.group_id,
        state=_lower_name(answer.state),
        kind=_lower_name(answer.type),
        assignor=answer.partition_assignor,
        coordinator=answer.coordinator.id if answer.coordinator is not None else -1,
        members=tuple(sorted(members, key=lambda member: member.id)),
    )


def _lower_name(value: Any) -> str:
    """ConsumerGroupState.PREPARING_REBALANCING -> preparing-rebalancing"""
    name: str = value.name
    return name.lower().replace("_", "-")
