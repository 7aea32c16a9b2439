"""Topics that are named one by one are refused one by one."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from moldau.core.protocol.api_spec import ListenerKind
from moldau.core.protocol.messages import delete_acls
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from moldau.core.protocol.produce_fast_path import SingleBatchProduce
from moldau.core.server.dispatch import api_registry
from moldau.core.server.dispatch.api_registry import PRODUCE, DispatchTable
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.guards.topic_guards import WRITABLE_MAX, install_produce_fast_path
from moldau.security.acl import AclBinding, AclOperation, AclPermissionType, AclResourceType, Authorizer, PatternType
from tests.support.security.authorized_broker import STRANGER, TOPIC_DENIED, allow, topic_id
from tests.support.wire.batches import build
from tests.support.wire.connection import Closed, Wire


def test_producing_needs_write_access_to_the_topic(me: Wire, stranger: Wire) -> None:
    def produce_to_topics(wire: Wire, *names: str, acks: int = -1) -> dict[str, Any]:
        rows = [TopicProduceData(name, partition_data=[PartitionProduceData(0, build([b"v"]))]) for name in names]
        answer = wire.call(ProduceRequest(None, acks, 1000, rows), ProduceResponse, 12)
        return {row.name: row.partition_responses[0] for row in answer.responses}

    told = produce_to_topics(stranger, "secret", "open", "nowhere")
    assert {name: row.error_code for name, row in told.items()} == {"secret": 29, "open": 0, "nowhere": 29}
    assert told["secret"].base_offset == -1
    assert produce_to_topics(stranger, "secret")["secret"].error_code == TOPIC_DENIED
    assert produce_to_topics(me, "secret")["secret"].error_code == 0
    with pytest.raises(Closed):
        produce_to_topics(stranger, "secret", acks=0)


def test_a_right_that_was_used_and_is_taken_away_is_gone_at_once(me: Wire, stranger: Wire) -> None:
    def codes(version: int) -> int:
        topic = TopicProduceData("secret", topic_id(me, "secret"), [PartitionProduceData(0, build([b"v"]))])
        answer = stranger.call(ProduceRequest(None, -1, 1000, [topic]), ProduceResponse, version)
        return answer.responses[0].partition_responses[0].error_code

    allow(me, STRANGER, AclResourceType.TOPIC, "secret", AclOperation.WRITE)
    assert [codes(12), codes(13), codes(12), codes(13)] == [0, 0, 0, 0]
    entry = delete_acls.DeleteAclsFilter(
        AclResourceType.TOPIC,
        "secret",
        PatternType.LITERAL,
        None,
        STRANGER,
        AclOperation.WRITE,
        AclPermissionType.ALLOW,
    )
    me.call(delete_acls.DeleteAclsRequest([entry]), delete_acls.DeleteAclsResponse, 3)
    assert [codes(12), codes(13)] == [TOPIC_DENIED, TOPIC_DENIED]


def test_only_plainly_allowed_produce_requests_take_the_fast_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(api_registry._HANDLERS[ListenerKind.BROKER], PRODUCE, lambda *_: "straight")
    table = DispatchTable()
    table.set_handler(PRODUCE, lambda *_: "guarded")
    install_produce_fast_path(table)
    entry = AclBinding(
        AclResourceType.TOPIC,
        name="t",
        pattern=PatternType.PREFIXED,
        principal="User:a",
        host="*",
        operation=AclOperation.WRITE,
        permission=AclPermissionType.ALLOW,
    )
    services = SimpleNamespace(audit_access=None, authorizer=Authorizer([entry]))
    ctx = RequestContext(cast(Any, services), "PLAINTEXT", "h", ("h", 1))

    def way(*names: str, attributes: int = 0) -> Any:
        records = bytes(22) + bytes([attributes]) + bytes(38)
        rows = [TopicProduceData(name, partition_data=[PartitionProduceData(0, records)]) for name in names]
        request = ProduceRequest(None, -1, 1000, rows)
        produce = table.handler(PRODUCE)
        alone = SingleBatchProduce(
            acks=-1, timeout_ms=1000, topic=names[0], key=names[0].encode(), index=0, records=records
        )
        assert len(names) > 1 or produce(ctx, alone, 12) == produce(ctx, request, 12)
        return produce(ctx, request, 12)

    assert way("t") == "guarded", "nobody said who it is"
    ctx.principal = "User:a"
    assert [way("t"), way("t", "t2"), way("t", "secret"), way("t")] == ["straight", "straight", "guarded", "straight"]
    assert way("t", attributes=0x10) == "guarded", "a transaction's id is to be asked for"
    assert {way(f"t{number}") for number in range(2 * WRITABLE_MAX)} == {"straight"}
    assert ctx.writable is not None
    assert len(ctx.writable[2]) <= WRITABLE_MAX
    ctx.principal = "User:b"
    assert way("t") == "guarded"
    ctx.principal = "User:a"
    services.authorizer = Authorizer()
    assert way("t") == "guarded"


def test_a_denied_topic_gets_its_error_in_each_topic_request(me: Wire, stranger: Wire) -> None:
    offsets = ListOffsetsRequest(-1, 0, [ListOffsetsTopic("secret", [ListOffsetsPartition(0, -1, -1)])])
    part = stranger.call(offsets, ListOffsetsResponse, 7).topics[0].partitions[0]
    assert (part.error_code, part.offset, part.timestamp) == (TOPIC_DENIED, -1, -1)
    made = stranger.call(CreateTopicsRequest([CreatableTopic("new", 1, 1)]), CreateTopicsResponse, 7)
    assert [(row.error_code, row.topic_id) for row in made.topics] == [(TOPIC_DENIED, bytes(16))]
    doomed = DeleteTopicsRequest([DeleteTopicState(None, topic_id(me, "secret"))], timeout_ms=1000)
    row = stranger.call(doomed, DeleteTopicsResponse, 6).responses[0]
    assert (row.error_code, row.name) == (TOPIC_DENIED, None)
