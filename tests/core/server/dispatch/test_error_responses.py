"""An error that a test wants has the shape of Kafka's answer: in every API and version, beside every key asked for."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import force_setattr

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.api_spec import ApiSpec
from moldau.core.protocol.codec import chunk_encoder, decoder
from moldau.core.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterEntityData,
    AlterEntryData,
)
from moldau.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from moldau.core.protocol.messages.join_group import JoinGroupRequest
from moldau.core.protocol.messages.metadata import MetadataRequest
from moldau.core.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup
from moldau.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from moldau.core.protocol.schema import FieldSpec, schema_of
from moldau.core.server.dispatch.error_responses import CODES, error_response

CODE = ErrorCode.NOT_LEADER_OR_FOLLOWER


class Filler:
    """Requests with two of everything, all different."""

    def __init__(self, version: int) -> None:
        self.version = version
        self.numbers = itertools.count(1)

    def struct(self, cls: type[Any]) -> Any:
        made = cls()
        for field in schema_of(cls).fields:
            if field.versions.covers(self.version) and field.struct is None:
                force_setattr(made, field.name, self.value(field))
        return made

    def value(self, field: FieldSpec) -> Any:
        number = next(self.numbers)
        if field.item is not None:
            item = field.item
            return [self.struct(item.struct) if item.struct is not None else self.value(item) for _ in range(2)]
        if field.type == "string":
            return f"{field.name}-{number}"
        if field.type in ("bytes", "records"):
            return b"%d" % number
        if field.type == "uuid":
            return number.to_bytes(16, "big")
        return number % 100 if field.type != "bool" else True


def structs(message: Any, version: int) -> Iterator[tuple[Any, set[str]]]:
    """Every struct of a message, with the fields that the version has."""
    fields = [field for field in schema_of(type(message)).fields if field.versions.covers(version)]
    yield message, {field.name for field in fields}
    for field in fields:
        if field.item is not None and field.item.struct is not None:
            for each in getattr(message, field.name) or ():
                yield from structs(each, version)


def decoded(api: ApiSpec, answer: Any, version: int) -> Any:
    data = b"".join(bytes(chunk) for chunk in chunk_encoder(api.response, version)(answer))
    message, end = decoder(api.response, version)(data, 0, len(data))
    assert end == len(data)
    return message


@pytest.mark.essential
@pytest.mark.parametrize("api", APIS.values(), ids=lambda api: api.name)
def test_every_version_of_every_api_can_be_refused(api: ApiSpec) -> None:
    for version in range(api.min_version, api.max_version + 1):
        asked = Filler(version).struct(api.request)
        answer = error_response(api, asked, version, CODE, "why")
        assert answer is not None, version
        told = decoded(api, answer, version)
        codes = [getattr(each, name) for each, fields in structs(told, version) for name in CODES if name in fields]
        inside = api.name in ("Fetch", "Metadata") and hasattr(told, "error_code")
        assert codes[1 if inside else 0 :], version
        assert set(codes[1 if inside else 0 :]) == {CODE}, version
        outermost = "error_code" in next(iter(structs(told, version)))[1] and not inside
        by_key = not outermost and api.name != "DescribeLogDirs"  # whose directories nobody asks for
        assert len(codes) >= 2 or not by_key, (version, "two of everything were asked for")


def test_each_partition_of_a_produce_is_refused() -> None:
    topics = [TopicProduceData(name, bytes(16), [PartitionProduceData(at, b"") for at in (0, 3)]) for name in "ab"]
    answer = error_response(APIS[0], ProduceRequest(None, -1, 1000, topics), 9, CODE, "why")
    told = [
        (topic.name, part.index, part.error_code, part.base_offset, part.error_message)
        for topic in answer.responses
        for part in topic.partition_responses
    ]
    assert told == [(name, at, CODE, -1, "why") for name in "ab" for at in (0, 3)]


def test_topics_by_id_are_told_by_id() -> None:
    by_id = TopicProduceData("", b"i" * 16, [PartitionProduceData(0, b"")])
    (topic,) = error_response(APIS[0], ProduceRequest(None, -1, 1000, [by_id]), 13, CODE).responses
    assert topic.topic_id == b"i" * 16


def fetch(session_id: int = 0) -> FetchRequest:
    partitions = [FetchPartition(partition=at, fetch_offset=5) for at in (1, 2)]
    return FetchRequest(session_id=session_id, topics=[FetchTopic("a", b"i" * 16, partitions)])


def test_a_fetch_fails_by_partition_and_its_session_as_a_whole() -> None:
    answer = error_response(APIS[1], fetch(session_id=7), 12, CODE)
    assert (answer.error_code, answer.session_id) == (0, 7)
    (topic,) = answer.responses
    assert [(part.partition_index, part.error_code, part.high_watermark) for part in topic.partitions] == [
        (1, CODE, -1),
        (2, CODE, -1),
    ]
    assert [part.records for part in topic.partitions] == [b"", b""]
    lost = error_response(APIS[1], fetch(session_id=7), 12, ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
    assert (lost.error_code, lost.responses) == (ErrorCode.FETCH_SESSION_ID_NOT_FOUND, [])
    nothing_new = error_response(APIS[1], FetchRequest(session_id=7, session_epoch=3), 12, CODE)
    assert nothing_new.error_code == CODE


def test_groups_fail_as_a_whole() -> None:
    groups = [OffsetFetchRequestGroup(name, None, -1, None) for name in "ab"]
    answer = error_response(APIS[9], OffsetFetchRequest(groups=groups), 8, ErrorCode.NOT_COORDINATOR)
    assert [(group.group_id, group.error_code, group.topics) for group in answer.groups] == [
        ("a", ErrorCode.NOT_COORDINATOR, []),
        ("b", ErrorCode.NOT_COORDINATOR, []),
    ]
    join = error_response(APIS[11], JoinGroupRequest("g", member_id="m"), 5, ErrorCode.UNKNOWN_MEMBER_ID)
    assert (join.error_code, join.member_id, join.generation_id) == (ErrorCode.UNKNOWN_MEMBER_ID, "m", -1)


def test_error_entries_name_their_user_or_entity() -> None:
    users = AlterUserScramCredentialsRequest([ScramCredentialDeletion("a")], [ScramCredentialUpsertion("b")])
    assert [row.user for row in error_response(APIS[51], users, 0, CODE).results] == ["a", "b"]
    quotas = AlterClientQuotasRequest([AlterEntryData([AlterEntityData("user", "a")])])
    (entry,) = error_response(APIS[49], quotas, 1, CODE).entries
    assert [(each.entity_type, each.entity_name) for each in entry.entity] == [("user", "a")]


def test_a_request_without_a_place_for_an_error_gets_no_response() -> None:
    assert error_response(APIS[3], MetadataRequest(None), 12, CODE) is None
    assert error_response(APIS[0], ProduceRequest(None, -1, 1000, []), 9, CODE) is None
