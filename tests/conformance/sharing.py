"""Share groups and their members, for scenarios. Methods note their response unless they say otherwise."""

from __future__ import annotations

from typing import Any

from moldau.core.coordinators.share.in_flight import RENEW
from moldau.core.coordinators.share.state import SharePartitionKey
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages import alter_share_group_offsets as alter
from moldau.core.protocol.messages import describe_share_group_offsets as describe
from moldau.core.protocol.messages import read_share_group_state_summary as summary
from moldau.core.protocol.messages import share_acknowledge, share_fetch
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from moldau.core.protocol.messages.share_group_describe import ShareGroupDescribeRequest
from moldau.core.protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest
from moldau.core.protocol.schema import schema_of
from tests.conformance.asking import Ask, Topic
from tests.conformance.consumers import ME, Consumers
from tests.support.wire.share_member import call, configure_group

SHARE_KEY = 2
LOCK_MS = 600_000  # longer than any scenario
# Apache Kafka releases a partition's fetch lock after it has responded. A shorter fetch could expire before that.
POLL_MS = 1000
UNKNOWN_TOPIC = Topic("no-such-topic", b"\x07" * 16)

Acknowledgement = tuple[int, ...]  # first offset, last offset, types


def noted(ask: Ask, request: Any, version: int | None = None, **options: Any) -> Any:
    """Send a request, by default in its newest version."""
    api = APIS[schema_of(type(request)).key]
    return ask.call(request, api.response, api.max_version if version is None else version, **options)


class ShareGroup:
    """A group with a topic. `settings` are written without `share.`, and with '_' for '.'."""

    def __init__(self, ask: Ask, partitions: int = 1, **settings: object) -> None:
        self.ask = ask
        self.name = ask.name()
        settings = {"auto_offset_reset": "earliest", "record_lock_duration_ms": LOCK_MS, **settings}
        # Before the topic is created: a broker that knows the topic also knows these.
        configure_group(ask.wire, self.name, {f"share.{key.replace('_', '.')}": settings[key] for key in settings})
        self.consumers = Consumers(ask, partitions=partitions)  # the other group APIs, with the same group id
        self.topic = self.consumers.topic
        self.wait_for_coordinators(self.topic, partitions)

    def new_topic(self, suffix: str) -> Topic:
        topic = self.consumers.new_topic(1, suffix)
        self.wait_for_coordinators(topic, 1)
        return topic

    def wait_for_coordinators(self, topic: Topic, partitions: int) -> None:
        """Until the share coordinators are loaded and know the partitions (not noted)."""
        key = SharePartitionKey(self.name, topic.id, 0).text
        parts = [summary.PartitionData(index) for index in range(partitions)]
        request = summary.ReadShareGroupStateSummaryRequest(self.name, [summary.ReadStateSummaryData(topic.id, parts)])

        def are_ready() -> bool:
            call(self.ask.wire, FindCoordinatorRequest(key_type=SHARE_KEY, coordinator_keys=[key]))
            return not any(part.error_code for part in call(self.ask.wire, request).results[0].partitions)

        self.ask.until("the share coordinators are ready", are_ready)

    def heartbeat(self, member: str, epoch: int, topics: list[str] | None = None, rack: str | None = None) -> Any:
        return noted(self.ask, ShareGroupHeartbeatRequest(self.name, member, epoch, rack, topics))

    def join(self, member: str = ME, *topics: Topic, epoch: int = 0, partitions: int = 1) -> Any:
        """Send heartbeats until the member has this many partitions. Returns the last response, which is not noted."""
        names = [topic.name for topic in topics or [self.topic]]
        response: Any = None

        def is_assigned() -> bool:
            nonlocal epoch, response
            response = call(self.ask.wire, ShareGroupHeartbeatRequest(self.name, member, epoch, None, names))
            epoch = response.member_epoch
            return sum(len(topic.partitions) for topic in response.assignment.topic_partitions) >= partitions

        self.ask.until(f"{member} has its partitions", is_assigned)
        return response

    def member(self, member: str = ME, version: int = 2) -> Session:
        """A member that has joined (not noted)."""
        self.join(member)
        return Session(self, member, version)

    def describe(self, *, operations: bool = False) -> Any:
        return noted(self.ask, ShareGroupDescribeRequest([self.name], operations))

    def offsets(self, topics: dict[str, list[int]] | None = None, version: int = 1) -> Any:
        named = [describe.DescribeShareGroupOffsetsRequestTopic(*topic) for topic in (topics or {}).items()]
        group = describe.DescribeShareGroupOffsetsRequestGroup(self.name, None if topics is None else named)
        return noted(self.ask, describe.DescribeShareGroupOffsetsRequest([group]), version)

    def lag(self) -> None:
        """Note only the lag of partition 0, since Kafka's start offset is one write behind."""
        group = describe.DescribeShareGroupOffsetsRequestGroup(self.name, None)
        response = call(self.ask.wire, describe.DescribeShareGroupOffsetsRequest([group]))
        self.ask.note("lag", response.groups[0].topics[0].partitions[0].lag)

    def alter(self, offsets: dict[int, int], topic: Topic | None = None) -> Any:
        parts = [alter.AlterShareGroupOffsetsRequestPartition(*offset) for offset in offsets.items()]
        topics = [alter.AlterShareGroupOffsetsRequestTopic((topic or self.topic).name, parts)]
        return noted(self.ask, alter.AlterShareGroupOffsetsRequest(self.name, topics))


class Session:
    """A member's share session, on its own connection. Requests name `partitions` of `topic`.

    Acknowledgements are for the first of those partitions, and `fields` replace those of the request.
    """

    def __init__(self, group: ShareGroup, member: str = ME, version: int = 2) -> None:
        self.ask, self.wire, self.version = group.ask, group.ask.another(), version
        self.topic = group.topic
        self.partitions = [0]
        self.epoch = 0
        self._ids = {"group_id": group.name, "member_id": member}

    def fetch(self, max_records: int = 500, *acknowledged: Acknowledgement, **fields: Any) -> Any:
        """Waits for records."""
        return self._send(self.fetch_request(max_records, *acknowledged, **fields))

    def poll(self, max_records: int = 500, *acknowledged: Acknowledgement, **fields: Any) -> Any:
        """A fetch that may get nothing."""
        return self.fetch(max_records, *acknowledged, **{"max_wait_ms": POLL_MS, **fields})

    def fetch_eventually(self) -> None:
        """Note the first response with records. Kafka sends an empty one when it skips offsets."""

        def has_records() -> bool:
            response = call(self.wire, self.fetch_request(500, max_wait_ms=100))
            self.epoch += 1
            if acquired(response):
                self.ask.note("ShareFetch v2", response)
            return bool(acquired(response))

        self.ask.until("records are acquired", has_records)

    def fetch_request(self, max_records: int, *acknowledged: Acknowledgement, **fields: Any) -> Any:
        parts = [share_fetch.FetchPartition(index) for index in self.partitions]
        for first, last, *types in acknowledged:
            parts[0].acknowledgement_batches.append(share_fetch.AcknowledgementBatch(first, last, types))
        defaults = {
            "share_session_epoch": self.epoch,
            "max_wait_ms": 20_000,
            "min_bytes": 1,
            "max_bytes": 1 << 20,
            "batch_size": 500,
            "topics": [share_fetch.FetchTopic(self.topic.id, parts)],
        }
        return share_fetch.ShareFetchRequest(max_records=max_records, **(self._ids | defaults | fields))

    def acknowledge(self, *acknowledged: Acknowledgement, **fields: Any) -> Any:
        return self._send(self.acknowledge_request(*acknowledged, **fields))

    def acknowledge_request(self, *acknowledged: Acknowledgement, **fields: Any) -> Any:
        parts = [share_acknowledge.AcknowledgePartition(index) for index in self.partitions]
        for first, last, *types in acknowledged:
            parts[0].acknowledgement_batches.append(share_acknowledge.AcknowledgementBatch(first, last, types))
        defaults = {
            "share_session_epoch": self.epoch,
            "is_renew_ack": any(RENEW in batch[2:] for batch in acknowledged),
            "topics": [share_acknowledge.AcknowledgeTopic(self.topic.id, parts)],
        }
        return share_acknowledge.ShareAcknowledgeRequest(**(self._ids | defaults | fields))

    def _send(self, request: Any) -> Any:
        response = noted(self.ask, request, self.version, wire=self.wire)
        if not response.error_code:
            self.epoch = request.share_session_epoch + 1
        return response


def acquired(response: Any) -> list[int]:
    """The offsets that a ShareFetch has acquired."""
    ranges = (got for topic in response.responses for part in topic.partitions for got in part.acquired_records)
    return [offset for got in ranges for offset in range(got.first_offset, got.last_offset + 1)]
