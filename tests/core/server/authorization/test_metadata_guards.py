"""Who asks for all topics is told of those that they may describe."""

from __future__ import annotations

from moldau.core.protocol.messages import create_acls
from moldau.core.protocol.messages.describe_topic_partitions import (
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    TopicRequest,
)
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from moldau.security.acl import AclOperation, AclPermissionType, AclResourceType, PatternType
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.authorized_broker import STRANGER, allow, topic_id
from tests.support.wire.connection import Wire


def test_topics_are_hidden_or_refused(me: Wire, stranger: Wire) -> None:
    secret = topic_id(me, "secret")
    everything = stranger.call(MetadataRequest(None), MetadataResponse, 13)
    assert [topic.name for topic in everything.topics] == ["open"]
    names = [MetadataRequestTopic(bytes(16), name) for name in ("secret", "nowhere", "open", "bad name")]
    asked = stranger.call(MetadataRequest(names, include_topic_authorized_operations=True), MetadataResponse, 13)
    told = {topic.name: topic for topic in asked.topics}
    assert [told[name].error_code for name in ("secret", "nowhere", "open", "bad name")] == [29, 29, 0, 29]
    assert told["secret"].topic_id == bytes(16)
    assert told["open"].topic_authorized_operations == 1 << 3 | 1 << 4 | 1 << 8
    by_id = stranger.call(MetadataRequest([MetadataRequestTopic(secret, None)]), MetadataResponse, 13)
    assert [(topic.error_code, topic.name, topic.topic_id) for topic in by_id.topics] == [(29, None, secret)]
    parts = stranger.call(DescribeTopicPartitionsRequest(), DescribeTopicPartitionsResponse, 0)
    assert [topic.name for topic in parts.topics] == ["open"]
    one = DescribeTopicPartitionsRequest([TopicRequest("secret"), TopicRequest("open")])
    parts = stranger.call(one, DescribeTopicPartitionsResponse, 0)
    assert {topic.name: topic.error_code for topic in parts.topics} == {"open": 0, "secret": 29}


def test_cached_responses_are_shared_by_users_with_the_same_view(
    broker: InProcessBroker, me: Wire, stranger: Wire
) -> None:
    def names(wire: Wire) -> list[str | None]:
        return [topic.name for topic in wire.call(MetadataRequest(None), MetadataResponse, 13).topics]

    cache = broker.broker.handling.services.answer_cache  # type: ignore[union-attr]
    broker.on_loop(cache.clear)
    seen = [names(stranger), names(stranger), names(me), names(stranger)]
    assert seen[:2] == [["open"], ["open"]]
    assert "secret" in seen[2]
    assert seen[3] == ["open"]
    assert broker.on_loop(lambda: len(cache)) == 4, "for each of them, and what each of them sees"
    open_only = MetadataRequest([MetadataRequestTopic(bytes(16), "open")])
    assert stranger.call(open_only, MetadataResponse, 13) == me.call(open_only, MetadataResponse, 13)
    allow(me, STRANGER, AclResourceType.TOPIC, "secret", AclOperation.DESCRIBE)
    assert names(stranger) == ["open", "secret"], "rights that change are heard of"
    nothing = MetadataRequest([])
    assert stranger.call(nothing, MetadataResponse, 13).topics == []
    deny = create_acls.AclCreation(
        AclResourceType.TOPIC,
        "secret",
        PatternType.LITERAL,
        "User:ANONYMOUS",
        STRANGER,
        AclOperation.DESCRIBE,
        AclPermissionType.DENY,
    )
    me.call(create_acls.CreateAclsRequest([deny]), create_acls.CreateAclsResponse, 3)
    assert names(stranger) == ["open"]
