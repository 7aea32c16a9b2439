"""DescribeCluster where controllers listen."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.describe_cluster import DescribeClusterRequest
from moldau.core.protocol.stored.metadata import ControllerEndpoint, RegisterControllerRecord
from moldau.core.server.handlers.describe_cluster import BROKERS, CONTROLLERS
from moldau.core.server.handlers.describe_controllers import describe_controllers
from tests.support.metadata.handler_context import context, started


def test_the_voters_and_their_leader_are_described() -> None:
    node = started()
    answer = describe_controllers(context(node), DescribeClusterRequest(endpoint_type=CONTROLLERS), 2)
    assert (answer.error_code, answer.controller_id, answer.endpoint_type) == (0, 1, CONTROLLERS)
    assert answer.cluster_id == node.identity.cluster_id
    assert [(each.broker_id, each.host, each.port) for each in answer.brokers] == [(1, "localhost", 9093)]


def test_registered_controllers_without_a_vote_are_described_too() -> None:
    node = started()
    endpoints = [ControllerEndpoint("CONTROLLER", "elsewhere", 9093)]
    node.controller.writer.append([RegisterControllerRecord(controller_id=2, end_points=endpoints)])
    node.log.sync()
    answer = describe_controllers(context(node), DescribeClusterRequest(endpoint_type=CONTROLLERS), 2)
    assert [(each.broker_id, each.host) for each in answer.brokers] == [(1, "localhost"), (2, "elsewhere")]


def test_the_oldest_version_has_no_kinds_of_endpoints() -> None:
    assert describe_controllers(context(started()), DescribeClusterRequest(), 0).error_code == ErrorCode.INVALID_REQUEST


@pytest.mark.parametrize(
    ("kind", "code"), [(BROKERS, ErrorCode.MISMATCHED_ENDPOINT_TYPE), (7, ErrorCode.UNSUPPORTED_ENDPOINT_TYPE)]
)
def test_other_endpoint_types_than_controller_are_rejected(kind: int, code: ErrorCode) -> None:
    assert describe_controllers(context(started()), DescribeClusterRequest(endpoint_type=kind), 2).error_code == code
