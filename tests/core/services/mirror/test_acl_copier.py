"""The copy of a team's ACLs depends on the source's groups, so a failed read of them holds a promotion."""

from unittest.mock import Mock

import pytest

from moldau.client.mirrors.status import combine_reports
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.describe_acls import (
    AclDescription,
    DescribeAclsRequest,
    DescribeAclsResource,
    DescribeAclsResponse,
)
from moldau.core.protocol.messages.list_groups import ListedGroup, ListGroupsRequest, ListGroupsResponse
from moldau.core.protocol.messages.metadata import MetadataResponse
from moldau.core.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchResponse, OffsetFetchResponseGroup
from moldau.core.protocol.mirrors import MIRRORING, BrokerReport, MirrorConfig
from moldau.core.services.mirror.access_sync import AclCopier, SourceTenants
from moldau.core.services.mirror.sync_job import SyncJob
from moldau.security.acl import AclOperation, AclPermissionType, AclResourceType
from tests.support.metadata.images import with_topics

CONFIG = MirrorConfig(tenant="red", topics="red-.*", check="now")
GRANT = AclDescription("User:etl", "*", AclOperation.READ, AclPermissionType.ALLOW)
LOADING = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS


def reasons_to_wait(listing_error, offsets_error):
    """Copy the ACLs once, without any other job, and return why a promotion would wait."""
    resource = DescribeAclsResource(AclResourceType.GROUP, "billing", acls=[GRANT])
    responses = {
        DescribeAclsRequest: DescribeAclsResponse(resources=[resource]),
        ListGroupsRequest: ListGroupsResponse(error_code=listing_error, groups=[ListedGroup("billing")]),
        OffsetFetchRequest: OffsetFetchResponse(groups=[OffsetFetchResponseGroup("billing", error_code=offsets_error)]),
    }
    source = Mock(config=CONFIG, brokers={1: "old"})
    source.name = "old"
    source.addresses.return_value = ["old"]
    source.version.return_value = 9
    source.ask = lambda _, request: responses[type(request)]
    copier = AclCopier(source, Mock(latest=with_topics()), Mock(), append=lambda _: True)
    job = SyncJob("old", lambda: copier.run(MetadataResponse(), SourceTenants({})))
    job.tick(CONFIG, 0)
    report = BrokerReport(state=MIRRORING, topics={}, partitions=[], jobs=[job.report])
    return combine_reports([report], {}).missing(CONFIG.check)


def test_readable_groups_do_not_hold_a_promotion():
    assert reasons_to_wait(ErrorCode.NONE, ErrorCode.NONE) == []


@pytest.mark.parametrize("errors", [(LOADING, ErrorCode.NONE), (ErrorCode.NONE, LOADING)], ids=["listing", "offsets"])
def test_a_failed_read_of_the_groups_holds_a_promotion(errors):
    (reason,) = reasons_to_wait(*errors)
    assert "cannot read groups at the source (COORDINATOR_LOAD_IN_PROGRESS)" in reason
