"""DeleteAcls without an authorizer; with one: tests/core/server/authorization."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.delete_acls import DeleteAclsFilter, DeleteAclsRequest, DeleteAclsResponse
from tests.support.wire.connection import Closed, Wire


@pytest.mark.parametrize("version", [1, 2, 3])
def test_deletion_needs_an_authorizer(wire: Wire, version: int) -> None:
    request = DeleteAclsRequest([DeleteAclsFilter(2, None, 3, None, None, 1, 1)])
    answer = wire.call(request, DeleteAclsResponse, version)
    assert [result.error_code for result in answer.filter_results] == [ErrorCode.SECURITY_DISABLED]
    assert answer.filter_results[0].matching_acls == []


def test_an_unknown_enum_code_closes_the_connection(wire: Wire) -> None:
    with pytest.raises(Closed):
        wire.call(DeleteAclsRequest([DeleteAclsFilter(2, None, 3, None, None, 0, 1)]), DeleteAclsResponse, 3)
