"""A share group in a cluster of processes, whose roles a test can place on the nodes."""

from moldau.core.metadata.topics.topic_names import CONSUMER_OFFSETS, SHARE_STATE
from moldau.core.protocol.messages import alter_partition_reassignments as reassignments
from moldau.core.protocol.messages import describe_configs
from moldau.core.protocol.messages import describe_share_group_offsets as describe
from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.share_member import GROUP_RESOURCE, call, configure_group
from tests.support.workloads.share_workers import GROUP, TOPIC

PATIENCE_S = 120
ROLES = (TOPIC, CONSUMER_OFFSETS, SHARE_STATE)  # partition leader, group coordinator, share coordinator
SETTINGS = {
    "offsets.topic.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
    "group.share.assignment.interval.ms": "0",
    "group.share.heartbeat.interval.ms": "300",
    "group.share.min.heartbeat.interval.ms": "300",
    "auto.leader.rebalance.enable": "false",
}


def ask(node, request):
    with Wire(node.host, node.port) as wire:
        return call(wire, request)


def configure(cluster, settings):
    """Set the group's settings, and wait until every node has them."""
    first = next(iter(cluster.running.values()))
    with Wire(first.host, first.port) as wire:
        configure_group(wire, GROUP, settings)
    resource = describe_configs.DescribeConfigsResource(GROUP_RESOURCE, GROUP, list(settings))

    def has_them(node):
        (result,) = ask(node, describe_configs.DescribeConfigsRequest([resource])).results
        return {entry.name: entry.value for entry in result.configs} == settings

    wait_until(lambda: all(map(has_them, cluster.running.values())), "every node has the settings")


def move_leader(cluster, topic, leader):
    """Make a node the leader of partition 0, and wait until every node knows it."""
    target = reassignments.ReassignablePartition(0, [leader, *sorted(cluster.nodes.keys() - {leader})])
    request = reassignments.AlterPartitionReassignmentsRequest(
        topics=[reassignments.ReassignableTopic(topic, [target])]
    )

    def leads():
        ask(cluster.nodes[leader], request)
        ask(cluster.nodes[leader], ElectLeadersRequest(0, None))
        views = [ask(node, MetadataRequest([MetadataRequestTopic(name=topic)])) for node in cluster.running.values()]
        return {part.leader_id for view in views for part in view.topics[0].partitions[:1]} == {leader}

    wait_until(leads, f"node {leader} leads {topic}", timeout_s=PATIENCE_S)


def lags(cluster):
    """The group's unfinished records by partition; empty while a coordinator is not available."""
    request = describe.DescribeShareGroupOffsetsRequest([describe.DescribeShareGroupOffsetsRequestGroup(GROUP, None)])
    (group,) = ask(cluster.leader(CONSUMER_OFFSETS), request).groups
    parts = [part for topic in group.topics for part in topic.partitions if not part.error_code]
    return {part.partition_index: part.lag for part in parts}
