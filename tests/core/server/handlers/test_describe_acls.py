"""DescribeAcls without an authorizer; with one: tests/core/server/authorization."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.describe_acls import DescribeAclsRequest, DescribeAclsResponse
from tests.support.wire.connection import Closed, Wire


@pytest.mark.parametrize("version", [1, 2, 3])
def test_describing_needs_an_authorizer(wire: Wire, version: int) -> None:
    answer = wire.call(DescribeAclsRequest(1, None, 3, None, None, 1, 1), DescribeAclsResponse, version)
    assert (answer.error_code, answer.resources) == (ErrorCode.SECURITY_DISABLED, [])


def test_an_unknown_enum_code_closes_the_connection(wire: Wire) -> None:
    with pytest.raises(Closed):
        wire.call(DescribeAclsRequest(0, None, 1, None, None, 1, 1), DescribeAclsResponse, 3)
