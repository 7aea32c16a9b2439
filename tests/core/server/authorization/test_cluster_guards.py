"""The cluster as a whole: its entries, settings, producer ids."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages import create_acls, delete_acls, describe_acls
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest, ElectLeadersResponse
from moldau.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from moldau.core.protocol.mirrors import FORCED_EPOCH, MIRROR
from moldau.security.acl import AclOperation, AclPermissionType, AclResourceType, PatternType
from tests.support.security.authorized_broker import STRANGER, allow
from tests.support.wire.connection import Wire


def test_only_an_authorized_user_can_list_and_create_acls(me: Wire, stranger: Wire) -> None:
    listing = describe_acls.DescribeAclsRequest(1, None, 1, None, None, 1, 1)
    assert me.call(listing, describe_acls.DescribeAclsResponse, 3).resources
    refused = stranger.call(listing, describe_acls.DescribeAclsResponse, 3)
    assert (refused.error_code, refused.resources) == (31, [])
    entry = create_acls.AclCreation(2, "t", 3, "User:x", "*", 2, 3)
    answer = stranger.call(create_acls.CreateAclsRequest([entry]), create_acls.CreateAclsResponse, 3)
    assert answer.results[0].error_code == 31


def test_everybody_may_ask_for_versions(stranger: Wire) -> None:
    assert stranger.call(ApiVersionsRequest("test", "1"), ApiVersionsResponse, 3).error_code == 0


def test_describing_configs_and_getting_producer_ids_need_access(stranger: Wire) -> None:
    resources = [DescribeConfigsResource(2, "secret", None), DescribeConfigsResource(4, "1", None)]
    results = stranger.call(DescribeConfigsRequest(resources), DescribeConfigsResponse, 4).results
    assert [(row.error_code, row.configs) for row in results] == [(29, []), (31, [])]
    assert stranger.call(InitProducerIdRequest(None), InitProducerIdResponse, 4).error_code == 0
    assert stranger.call(InitProducerIdRequest("tx"), InitProducerIdResponse, 4).error_code == 53


def test_a_writer_may_see_only_the_mirror_configs_of_its_topic(me: Wire, stranger: Wire) -> None:
    def is_denied(topic: str, *keys: str) -> bool:
        request = DescribeConfigsRequest([DescribeConfigsResource(2, topic, list(keys))])
        (result,) = stranger.call(request, DescribeConfigsResponse, 4).results
        return result.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED

    allow(me, STRANGER, AclResourceType.TOPIC, "promoted", AclOperation.WRITE)
    assert not is_denied("promoted", MIRROR)
    assert not is_denied("promoted", FORCED_EPOCH)
    assert is_denied("promoted")
    assert is_denied("promoted", FORCED_EPOCH, "retention.ms")
    assert is_denied("secret", FORCED_EPOCH)


@pytest.mark.parametrize(
    ("operation", "code"),
    [
        (AclOperation.DESCRIBE, ErrorCode.CLUSTER_AUTHORIZATION_FAILED),
        (AclOperation.ALTER, ErrorCode.NONE),
    ],
)
def test_an_election_needs_alter_on_the_cluster(
    me: Wire, stranger: Wire, operation: AclOperation, code: ErrorCode
) -> None:
    allow(me, STRANGER, AclResourceType.CLUSTER, "kafka-cluster", operation)
    try:
        assert stranger.call(ElectLeadersRequest(topic_partitions=None), ElectLeadersResponse, 2).error_code == code
    finally:
        entry = delete_acls.DeleteAclsFilter(
            AclResourceType.CLUSTER, None, PatternType.ANY, None, STRANGER, operation, AclPermissionType.ALLOW
        )
        me.call(delete_acls.DeleteAclsRequest([entry]), delete_acls.DeleteAclsResponse, 3)
