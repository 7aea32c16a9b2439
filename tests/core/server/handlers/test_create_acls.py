"""CreateAcls without an authorizer; with one: tests/core/server/authorization."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.create_acls import AclCreation, CreateAclsRequest, CreateAclsResponse
from tests.support.wire.connection import Closed, Wire


@pytest.mark.parametrize("version", [1, 2, 3])
def test_creation_needs_an_authorizer(wire: Wire, version: int) -> None:
    request = CreateAclsRequest([AclCreation(2, "t", 3, "User:alice", "*", 3, 3)] * 2)
    answer = wire.call(request, CreateAclsResponse, version)
    assert [result.error_code for result in answer.results] == [ErrorCode.SECURITY_DISABLED] * 2


def test_an_unknown_enum_code_closes_the_connection(wire: Wire) -> None:
    with pytest.raises(Closed):
        wire.call(CreateAclsRequest([AclCreation(0, "t", 3, "User:alice", "*", 3, 3)]), CreateAclsResponse, 3)
