"""What controllers' listeners answer (`--bootstrap-controller`): the active one's, and one's that does not lead."""

from __future__ import annotations

from functools import partial
from typing import Any

from moldau.core.protocol.messages.alter_client_quotas import AlterClientQuotasRequest, AlterClientQuotasResponse
from moldau.core.protocol.messages.alter_configs import AlterConfigsRequest, AlterConfigsResponse
from moldau.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignableTopic,
)
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from moldau.core.protocol.messages.create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
)
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState
from moldau.core.protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from moldau.core.protocol.messages.describe_quorum import (
    AskedPartition,
    AskedTopic,
    DescribeQuorumRequest,
    DescribeQuorumResponse,
)
from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest, ElectLeadersResponse, TopicPartitions
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from moldau.core.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
)
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from moldau.core.protocol.messages.unregister_broker import UnregisterBrokerRequest, UnregisterBrokerResponse
from moldau.core.protocol.messages.update_features import (
    FeatureUpdateKey,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from tests.conformance.clustered import ClusterAsk, clustered, row

TOPIC = 2
BROKER = 4


def _configs(ask: ClusterAsk) -> IncrementalAlterConfigsRequest:
    change = AlterConfigsResource(TOPIC, ask.name("absent"), [AlterableConfig("retention.ms", 0, "1000")])
    return IncrementalAlterConfigsRequest([change])


# Requests for what is not there: nothing changes where they are heard.
WISHES: dict[str, tuple[type[Any], int, Any]] = {
    "topics_made": (
        CreateTopicsResponse,
        7,
        lambda ask: CreateTopicsRequest([CreatableTopic("a b", 1, 1)], 30_000),
    ),
    "topics_deleted": (
        DeleteTopicsResponse,
        6,
        lambda ask: DeleteTopicsRequest([DeleteTopicState(ask.name("absent"))], timeout_ms=30_000),
    ),
    "partitions_made": (
        CreatePartitionsResponse,
        3,
        lambda ask: CreatePartitionsRequest([CreatePartitionsTopic(ask.name("absent"), 2, None)], 30_000),
    ),
    "configs_changed": (IncrementalAlterConfigsResponse, 1, _configs),
    "configs_replaced": (AlterConfigsResponse, 2, lambda ask: AlterConfigsRequest([])),
    "quotas_changed": (AlterClientQuotasResponse, 1, lambda ask: AlterClientQuotasRequest([])),
    "leaders_elected": (
        ElectLeadersResponse,
        2,
        lambda ask: ElectLeadersRequest(0, [TopicPartitions(ask.name("absent"), [0])], 30_000),
    ),
    "replicas_moved": (
        AlterPartitionReassignmentsResponse,
        1,
        lambda ask: AlterPartitionReassignmentsRequest(
            60_000, True, [ReassignableTopic(ask.name("absent"), [ReassignablePartition(0, [1])])]
        ),
    ),
    "moves_listed": (
        ListPartitionReassignmentsResponse,
        0,
        lambda ask: ListPartitionReassignmentsRequest(60_000, []),
    ),
    "brokers_forgotten": (UnregisterBrokerResponse, 0, lambda ask: UnregisterBrokerRequest(77)),
    "features_changed": (
        UpdateFeaturesResponse,
        2,
        lambda ask: UpdateFeaturesRequest(60_000, [FeatureUpdateKey("metadata.version", 30, upgrade_type=1)]),
    ),
    "quorum_described": (
        DescribeQuorumResponse,
        2,
        lambda ask: DescribeQuorumRequest([AskedTopic("another", [AskedPartition(0)])]),
    ),
}


def wished(ask: ClusterAsk, request: Any, response: type[Any], version: int) -> None:
    for id in (1, 2):
        ask.call(request(ask), response, version, wire=ask.controller(id), label=f"controller {id}")


for name, (response, version, request) in WISHES.items():
    row(
        f"controllers_asked_for_{name}",
        f"The active controller answers, another one does not: {name.replace('_', ' ')}.",
        partial(wished, request=request, response=response, version=version),
    )


@clustered
def controllers_described(ask: ClusterAsk) -> None:
    """Any controller names them all, and who leads them; of brokers it knows nothing."""
    for id in (1, 2):
        for kind, version in ((2, 1), (2, 2), (1, 1), (3, 1)):
            request = DescribeClusterRequest(False, kind)
            answer = ask.controller(id).call(request, DescribeClusterResponse, version)
            answer.brokers.sort(key=lambda each: each.broker_id)
            ask.note(f"controller {id}: DescribeCluster v{version} of kind {kind}", answer)


@clustered
def controllers_described_in_the_oldest_form(ask: ClusterAsk) -> None:
    """Version 0 cannot say which kind it wants: brokers."""
    ask.call(DescribeClusterRequest(), DescribeClusterResponse, 0, wire=ask.controller())


@clustered
def controllers_versions(ask: ClusterAsk) -> None:
    """A controller has APIs of its own."""
    for version in (0, 3, 4):
        ask.call(ApiVersionsRequest("client", "1.0"), ApiVersionsResponse, version, wire=ask.controller())


@clustered
def controllers_asked_for_metadata(ask: ClusterAsk) -> None:
    """Metadata is not among them: the connection is closed."""
    ask.call(MetadataRequest([]), MetadataResponse, 12, wire=ask.controller())


@clustered
def controllers_configs_of_a_broker(ask: ClusterAsk) -> None:
    """A controller tells what was set for a broker or a topic, also while it does not lead."""
    topic = ask.placed([1], retention_ms="3600000")
    change = AlterConfigsResource(BROKER, "3", [AlterableConfig("log.cleaner.threads", 0, "2")])
    for value in ("2", None):
        change.configs[0].value, change.configs[0].config_operation = value, int(value is None)
        ask.call(IncrementalAlterConfigsRequest([change]), IncrementalAlterConfigsResponse, 1, wire=ask.controller())
        for kind, name in ((BROKER, "3"), (BROKER, ""), (TOPIC, topic.name)):
            asked = DescribeConfigsResource(kind, name, ["log.cleaner.threads", "retention.ms"])
            ask.call(DescribeConfigsRequest([asked], True), DescribeConfigsResponse, 4, wire=ask.controller())
