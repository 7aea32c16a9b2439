"""A member of a share group, request by request, on one broker that leads and coordinates everything."""

from __future__ import annotations

from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages import alter_share_group_offsets as alter
from moldau.core.protocol.messages import describe_share_group_offsets as describe
from moldau.core.protocol.messages import incremental_alter_configs as configs
from moldau.core.protocol.messages import share_acknowledge, share_fetch
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from moldau.core.protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest
from moldau.core.protocol.schema import schema_of
from tests.support.waiting import wait_until
from tests.support.wire.simple_requests import new_name

GROUP_RESOURCE = 32


def call(wire, request):
    """In the newest version."""
    api = APIS[schema_of(type(request)).key]
    return wire.call(request, api.response, api.max_version)


def configure_group(wire, group, settings):
    changes = [configs.AlterableConfig(key, 0, str(value)) for key, value in settings.items()]
    request = configs.IncrementalAlterConfigsRequest([configs.AlterConfigsResource(GROUP_RESOURCE, group, changes)])
    (result,) = call(wire, request).responses
    assert result.error_code == 0, result


def progress(wire, group):
    """(start offset, lag) by topic and partition."""
    request = describe.DescribeShareGroupOffsetsRequest([describe.DescribeShareGroupOffsetsRequestGroup(group, None)])
    (result,) = call(wire, request).groups
    assert result.error_code == 0, result
    return {
        (topic.topic_name, part.partition_index): (part.start_offset, part.lag)
        for topic in result.topics
        for part in topic.partitions
    }


def reset_offset(wire, group, topic, offset):
    """Of partition 0. Returns the error code."""
    parts = [alter.AlterShareGroupOffsetsRequestPartition(0, offset)]
    topics = [alter.AlterShareGroupOffsetsRequestTopic(topic.name, parts)]
    response = call(wire, alter.AlterShareGroupOffsetsRequest(group, topics))
    return response.error_code or response.responses[0].partitions[0].error_code


class ShareMember:
    """Reads one partition."""

    def __init__(self, wire, group, topic, partition=0):
        self.wire = wire
        self.group = group
        self.topic = topic
        self.partition = partition
        self.id = new_name()[-20:]
        self.epoch = self.session_epoch = 0

    def heartbeat(self):
        response = call(self.wire, ShareGroupHeartbeatRequest(self.group, self.id, self.epoch, None, [self.topic.name]))
        self.epoch = response.member_epoch
        return response

    def join(self):
        def is_assigned():
            assignment = self.heartbeat().assignment
            return assignment and any(self.partition in topic.partitions for topic in assignment.topic_partitions)

        call(self.wire, FindCoordinatorRequest(coordinator_keys=[self.group]))
        wait_until(is_assigned, "the member has its partition")
        return self

    def leave(self):
        """The session stays open."""
        assert call(self.wire, ShareGroupHeartbeatRequest(self.group, self.id, -1)).error_code == 0

    def fetch_request(self, max_records=500, *, wait_ms=5000, strict=False):
        self.session_epoch += 1
        return share_fetch.ShareFetchRequest(
            self.group,
            self.id,
            self.session_epoch - 1,
            wait_ms,
            1,
            1 << 20,
            max_records,
            max_records,
            int(strict),
            topics=[share_fetch.FetchTopic(self.topic.id, [share_fetch.FetchPartition(self.partition)])],
        )

    def fetch(self, max_records=500, **options):
        """(first offset, last offset, delivery count) of what it has acquired. `result` has the partition's result."""
        response = call(self.wire, self.fetch_request(max_records, **options))
        assert response.error_code == 0, response
        self.result = response.responses[0].partitions[0] if response.responses else share_fetch.PartitionData()
        return [(got.first_offset, got.last_offset, got.delivery_count) for got in self.result.acquired_records]

    def acknowledge_request(self, first, last, *types):
        self.session_epoch += 1
        batch = share_acknowledge.AcknowledgementBatch(first, last, list(types))
        parts = [share_acknowledge.AcknowledgePartition(self.partition, [batch])]
        topics = [share_acknowledge.AcknowledgeTopic(self.topic.id, parts)]
        return share_acknowledge.ShareAcknowledgeRequest(
            self.group, self.id, self.session_epoch - 1, 4 in types, topics
        )

    def acknowledge(self, first, last, *types):
        """Returns the error code."""
        response = call(self.wire, self.acknowledge_request(first, last, *types))
        assert response.error_code == 0, response
        self.result = response.responses[0].partitions[0]
        return self.result.error_code
