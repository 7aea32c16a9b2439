"""The table of declared APIs by key, with their versions and header forms (Kafka's ApiKeys).

Which of them a broker supports is decided by its registered handlers.
"""

from __future__ import annotations

from enum import Enum
from typing import Any, NamedTuple

from moldau.core.protocol.messages import (
    add_offsets_to_txn,
    add_partitions_to_txn,
    add_raft_voter,
    allocate_producer_ids,
    alter_client_quotas,
    alter_configs,
    alter_partition,
    alter_partition_reassignments,
    alter_replica_log_dirs,
    alter_user_scram_credentials,
    api_versions,
    assign_replicas_to_dirs,
    begin_quorum_epoch,
    broker_heartbeat,
    broker_registration,
    consumer_group_describe,
    consumer_group_heartbeat,
    controller_registration,
    create_acls,
    create_delegation_token,
    create_partitions,
    create_topics,
    delete_acls,
    delete_groups,
    delete_records,
    delete_topics,
    describe_acls,
    describe_client_quotas,
    describe_cluster,
    describe_configs,
    describe_delegation_token,
    describe_groups,
    describe_log_dirs,
    describe_producers,
    describe_quorum,
    describe_topic_partitions,
    describe_transactions,
    describe_user_scram_credentials,
    elect_leaders,
    end_quorum_epoch,
    end_txn,
    envelope,
    expire_delegation_token,
    fetch,
    fetch_snapshot,
    find_coordinator,
    heartbeat,
    incremental_alter_configs,
    init_producer_id,
    join_group,
    leave_group,
    list_config_resources,
    list_groups,
    list_offsets,
    list_partition_reassignments,
    list_transactions,
    metadata,
    offset_commit,
    offset_delete,
    offset_fetch,
    offset_for_leader_epoch,
    produce,
    remove_raft_voter,
    renew_delegation_token,
    sasl_authenticate,
    sasl_handshake,
    sync_group,
    txn_offset_commit,
    unregister_broker,
    update_features,
    update_raft_voter,
    vote,
    write_txn_markers,
)
from moldau.core.protocol.schema import MAX_VERSION, schema_of

API_VERSIONS_KEY = 18
NEVER_FLEXIBLE = MAX_VERSION + 1


class ListenerKind(Enum):
    BROKER = "broker"
    CONTROLLER = "controller"


class ApiSpec(NamedTuple):
    """One API: its messages, its version range, and its first flexible version.

    `listeners`: where Kafka accepts it. `forwarded`: a broker forwards it to the active controller.
    """

    key: int
    name: str
    request: type[Any]
    response: type[Any]
    min_version: int
    max_version: int
    flexible_since: int
    advertised_min: int
    listeners: frozenset[ListenerKind]
    forwarded: bool

    def supports(self, version: int) -> bool:
        return self.min_version <= version <= self.max_version

    def flexible_request(self, version: int) -> bool:
        """Whether the request header has tagged fields. Also true for versions above the supported range."""
        return version >= self.flexible_since

    def flexible_response(self, version: int) -> bool:
        """Whether the response header has tagged fields. Never for ApiVersions: the client may not know the version."""
        return version >= self.flexible_since and self.key != API_VERSIONS_KEY


# Produce v0 is advertised but not supported: without it, old librdkafka disables gzip, snappy and lz4.
_ADVERTISED_MIN = {0: 0}
# Declared, but marked unstable by Kafka 4.3.
_STABLE_MAX = {22: 5}

_ON_CONTROLLERS_ONLY = frozenset({52, 53, 54, 56, 58, 59, 62, 63, 67, 70, 73, 82})
_ON_BOTH = frozenset(
    {1, 17, 18, 19, 20, 29, 30, 31, 32, 33, 36, 37, 38, 39, 40, 41, 43, 44, 45, 46, 49, 50, 51, 55, 57, 60, 64, 80, 81}
)
_FORWARDED = frozenset({19, 20, 30, 31, 33, 37, 38, 39, 40, 43, 44, 45, 46, 49, 51, 55, 57, 64, 67, 80, 81})


def _listeners(key: int) -> frozenset[ListenerKind]:
    if key in _ON_CONTROLLERS_ONLY:
        return frozenset({ListenerKind.CONTROLLER})
    return frozenset(ListenerKind) if key in _ON_BOTH else frozenset({ListenerKind.BROKER})


def _api(request: type[Any], response: type[Any]) -> ApiSpec:
    schema = schema_of(request)
    low, high = schema.versions
    return ApiSpec(
        key=schema.key,
        name=schema.name.removesuffix("Request"),
        request=request,
        response=response,
        min_version=low,
        max_version=_STABLE_MAX.get(schema.key, high),
        flexible_since=schema.flexible.low if schema.flexible.high >= schema.flexible.low else NEVER_FLEXIBLE,
        advertised_min=_ADVERTISED_MIN.get(schema.key, low),
        listeners=_listeners(schema.key),
        forwarded=schema.key in _FORWARDED,
    )


APIS: dict[int, ApiSpec] = {
    api.key: api
    for api in (
        _api(produce.ProduceRequest, produce.ProduceResponse),
        _api(fetch.FetchRequest, fetch.FetchResponse),
        _api(list_offsets.ListOffsetsRequest, list_offsets.ListOffsetsResponse),
        _api(metadata.MetadataRequest, metadata.MetadataResponse),
        _api(offset_commit.OffsetCommitRequest, offset_commit.OffsetCommitResponse),
        _api(offset_fetch.OffsetFetchRequest, offset_fetch.OffsetFetchResponse),
        _api(find_coordinator.FindCoordinatorRequest, find_coordinator.FindCoordinatorResponse),
        _api(join_group.JoinGroupRequest, join_group.JoinGroupResponse),
        _api(heartbeat.HeartbeatRequest, heartbeat.HeartbeatResponse),
        _api(leave_group.LeaveGroupRequest, leave_group.LeaveGroupResponse),
        _api(sync_group.SyncGroupRequest, sync_group.SyncGroupResponse),
        _api(describe_groups.DescribeGroupsRequest, describe_groups.DescribeGroupsResponse),
        _api(list_groups.ListGroupsRequest, list_groups.ListGroupsResponse),
        _api(api_versions.ApiVersionsRequest, api_versions.ApiVersionsResponse),
        _api(create_topics.CreateTopicsRequest, create_topics.CreateTopicsResponse),
        _api(delete_topics.DeleteTopicsRequest, delete_topics.DeleteTopicsResponse),
        _api(init_producer_id.InitProducerIdRequest, init_producer_id.InitProducerIdResponse),
        _api(describe_acls.DescribeAclsRequest, describe_acls.DescribeAclsResponse),
        _api(create_acls.CreateAclsRequest, create_acls.CreateAclsResponse),
        _api(delete_acls.DeleteAclsRequest, delete_acls.DeleteAclsResponse),
        _api(offset_for_leader_epoch.OffsetForLeaderEpochRequest, offset_for_leader_epoch.OffsetForLeaderEpochResponse),
        _api(describe_configs.DescribeConfigsRequest, describe_configs.DescribeConfigsResponse),
        _api(delete_records.DeleteRecordsRequest, delete_records.DeleteRecordsResponse),
        _api(describe_log_dirs.DescribeLogDirsRequest, describe_log_dirs.DescribeLogDirsResponse),
        _api(create_partitions.CreatePartitionsRequest, create_partitions.CreatePartitionsResponse),
        _api(delete_groups.DeleteGroupsRequest, delete_groups.DeleteGroupsResponse),
        _api(elect_leaders.ElectLeadersRequest, elect_leaders.ElectLeadersResponse),
        _api(
            list_partition_reassignments.ListPartitionReassignmentsRequest,
            list_partition_reassignments.ListPartitionReassignmentsResponse,
        ),
        _api(offset_delete.OffsetDeleteRequest, offset_delete.OffsetDeleteResponse),
        _api(describe_client_quotas.DescribeClientQuotasRequest, describe_client_quotas.DescribeClientQuotasResponse),
        _api(alter_client_quotas.AlterClientQuotasRequest, alter_client_quotas.AlterClientQuotasResponse),
        _api(describe_quorum.DescribeQuorumRequest, describe_quorum.DescribeQuorumResponse),
        _api(describe_producers.DescribeProducersRequest, describe_producers.DescribeProducersResponse),
        _api(describe_cluster.DescribeClusterRequest, describe_cluster.DescribeClusterResponse),
        _api(
            describe_topic_partitions.DescribeTopicPartitionsRequest,
            describe_topic_partitions.DescribeTopicPartitionsResponse,
        ),
        _api(alter_configs.AlterConfigsRequest, alter_configs.AlterConfigsResponse),
        _api(
            incremental_alter_configs.IncrementalAlterConfigsRequest,
            incremental_alter_configs.IncrementalAlterConfigsResponse,
        ),
        _api(sasl_handshake.SaslHandshakeRequest, sasl_handshake.SaslHandshakeResponse),
        _api(sasl_authenticate.SaslAuthenticateRequest, sasl_authenticate.SaslAuthenticateResponse),
        _api(
            describe_user_scram_credentials.DescribeUserScramCredentialsRequest,
            describe_user_scram_credentials.DescribeUserScramCredentialsResponse,
        ),
        _api(
            alter_user_scram_credentials.AlterUserScramCredentialsRequest,
            alter_user_scram_credentials.AlterUserScramCredentialsResponse,
        ),
        _api(
            consumer_group_heartbeat.ConsumerGroupHeartbeatRequest,
            consumer_group_heartbeat.ConsumerGroupHeartbeatResponse,
        ),
        _api(
            consumer_group_describe.ConsumerGroupDescribeRequest,
            consumer_group_describe.ConsumerGroupDescribeResponse,
        ),
        _api(
            create_delegation_token.CreateDelegationTokenRequest, create_delegation_token.CreateDelegationTokenResponse
        ),
        _api(renew_delegation_token.RenewDelegationTokenRequest, renew_delegation_token.RenewDelegationTokenResponse),
        _api(
            expire_delegation_token.ExpireDelegationTokenRequest, expire_delegation_token.ExpireDelegationTokenResponse
        ),
        _api(
            describe_delegation_token.DescribeDelegationTokenRequest,
            describe_delegation_token.DescribeDelegationTokenResponse,
        ),
        _api(list_config_resources.ListConfigResourcesRequest, list_config_resources.ListConfigResourcesResponse),
        _api(
            alter_partition_reassignments.AlterPartitionReassignmentsRequest,
            alter_partition_reassignments.AlterPartitionReassignmentsResponse,
        ),
        _api(alter_replica_log_dirs.AlterReplicaLogDirsRequest, alter_replica_log_dirs.AlterReplicaLogDirsResponse),
        _api(update_features.UpdateFeaturesRequest, update_features.UpdateFeaturesResponse),
        _api(unregister_broker.UnregisterBrokerRequest, unregister_broker.UnregisterBrokerResponse),
        _api(add_partitions_to_txn.AddPartitionsToTxnRequest, add_partitions_to_txn.AddPartitionsToTxnResponse),
        _api(add_offsets_to_txn.AddOffsetsToTxnRequest, add_offsets_to_txn.AddOffsetsToTxnResponse),
        _api(end_txn.EndTxnRequest, end_txn.EndTxnResponse),
        _api(write_txn_markers.WriteTxnMarkersRequest, write_txn_markers.WriteTxnMarkersResponse),
        _api(txn_offset_commit.TxnOffsetCommitRequest, txn_offset_commit.TxnOffsetCommitResponse),
        _api(describe_transactions.DescribeTransactionsRequest, describe_transactions.DescribeTransactionsResponse),
        _api(list_transactions.ListTransactionsRequest, list_transactions.ListTransactionsResponse),
        _api(alter_partition.AlterPartitionRequest, alter_partition.AlterPartitionResponse),
        _api(envelope.EnvelopeRequest, envelope.EnvelopeResponse),
        _api(broker_registration.BrokerRegistrationRequest, broker_registration.BrokerRegistrationResponse),
        _api(broker_heartbeat.BrokerHeartbeatRequest, broker_heartbeat.BrokerHeartbeatResponse),
        _api(allocate_producer_ids.AllocateProducerIdsRequest, allocate_producer_ids.AllocateProducerIdsResponse),
        _api(
            controller_registration.ControllerRegistrationRequest,
            controller_registration.ControllerRegistrationResponse,
        ),
        _api(assign_replicas_to_dirs.AssignReplicasToDirsRequest, assign_replicas_to_dirs.AssignReplicasToDirsResponse),
        _api(vote.VoteRequest, vote.VoteResponse),
        _api(begin_quorum_epoch.BeginQuorumEpochRequest, begin_quorum_epoch.BeginQuorumEpochResponse),
        _api(end_quorum_epoch.EndQuorumEpochRequest, end_quorum_epoch.EndQuorumEpochResponse),
        _api(fetch_snapshot.FetchSnapshotRequest, fetch_snapshot.FetchSnapshotResponse),
        _api(update_raft_voter.UpdateRaftVoterRequest, update_raft_voter.UpdateRaftVoterResponse),
        _api(add_raft_voter.AddRaftVoterRequest, add_raft_voter.AddRaftVoterResponse),
        _api(remove_raft_voter.RemoveRaftVoterRequest, remove_raft_voter.RemoveRaftVoterResponse),
    )
}
