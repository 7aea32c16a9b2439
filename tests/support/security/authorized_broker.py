"""Two clients of a broker with an authorizer: 127.0.0.1 administers it, 127.0.0.2 is the stranger."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from moldau.core.protocol.messages import create_acls, delete_acls
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from moldau.security.acl import AclOperation, AclPermissionType, AclResourceType, PatternType
from tests.support.wire.connection import Wire

ME = "127.0.0.1"
STRANGER = "127.0.0.2"
SETTINGS = {"authorizer.class.name": STANDARD_AUTHORIZER, "allow.everyone.if.no.acl.found": "true"}
TOPIC_DENIED = ErrorCode.TOPIC_AUTHORIZATION_FAILED


def allow(wire: Wire, host: str, resource: int, name: str, operation: int, pattern: int = PatternType.LITERAL) -> None:
    entry = create_acls.AclCreation(resource, name, pattern, "User:ANONYMOUS", host, operation, AclPermissionType.ALLOW)
    answer = wire.call(create_acls.CreateAclsRequest([entry]), create_acls.CreateAclsResponse, 3)
    assert [result.error_code for result in answer.results] == [0]


def withdraw(wire: Wire, host: str) -> None:
    """Delete every entry that names a host so."""
    every = delete_acls.DeleteAclsFilter(
        AclResourceType.ANY, None, PatternType.ANY, None, host, AclOperation.ANY, AclPermissionType.ANY
    )
    answer = wire.call(delete_acls.DeleteAclsRequest([every]), delete_acls.DeleteAclsResponse, 3)
    assert answer.filter_results[0].error_code == 0


def topic_id(wire: Wire, name: str) -> bytes:
    answer = wire.call(MetadataRequest([MetadataRequestTopic(bytes(16), name)]), MetadataResponse, 13)
    return answer.topics[0].topic_id
