"""DescribeCluster on the wire."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from moldau.core.protocol.stored.metadata import FenceBrokerRecord
from moldau.core.server.handlers.describe_cluster import describe_cluster
from tests.core.server.handlers.conftest import Reachable
from tests.support.coordinators.group_context import Broker
from tests.support.metadata.images import replayed, with_brokers
from tests.support.wire.connection import Wire

NOT_ASKED = -(1 << 31)


@pytest.mark.parametrize("version", range(3))
def test_the_description_agrees_with_metadata(shared: Reachable, wire: Wire, version: int) -> None:
    answer = wire.call(DescribeClusterRequest(True), DescribeClusterResponse, version)
    metadata = wire.call(MetadataRequest([]), MetadataResponse, 12)
    assert (answer.error_code, answer.error_message, answer.endpoint_type) == (0, None, 1)
    assert (answer.cluster_id, answer.controller_id) == (metadata.cluster_id, 1)
    told = [(each.broker_id, each.host, each.port, each.rack, each.is_fenced) for each in answer.brokers]
    assert told == [(1, shared.host, shared.port, None, False)]
    assert answer.cluster_authorized_operations == 8096
    plain = wire.call(DescribeClusterRequest(), DescribeClusterResponse, version)
    assert plain.cluster_authorized_operations == NOT_ASKED


@pytest.mark.parametrize("version", [1, 2])
def test_other_endpoint_types_than_broker_are_rejected(wire: Wire, version: int) -> None:
    for kind, code, text in (
        (2, 114, "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of type CONTROLLER"),
        (3, 115, "Unsupported endpoint type 3"),
        (0, 115, "Unsupported endpoint type 0"),
    ):
        answer = wire.call(DescribeClusterRequest(endpoint_type=kind), DescribeClusterResponse, version)
        assert (answer.error_code, answer.error_message) == (code, text)
        assert (answer.cluster_id, answer.controller_id, answer.brokers) == ("", -1, [])


def three() -> MetadataImage:
    image = with_brokers((1, 2, 3))
    return replayed(image, [FenceBrokerRecord(id=3, epoch=image.brokers[3].epoch)])


def test_fenced_brokers_are_told_of_when_asked_for() -> None:
    broker = Broker(image=three())
    answer = broker.ask(describe_cluster, DescribeClusterRequest(), 2)
    assert [(each.broker_id, each.is_fenced) for each in answer.brokers] == [(1, False), (2, False)]
    answer = broker.ask(describe_cluster, DescribeClusterRequest(include_fenced_brokers=True), 2)
    assert [(each.broker_id, each.is_fenced) for each in answer.brokers] == [(1, False), (2, False), (3, True)]
    # The others by what they registered, this one by where the client found it.
    assert [(each.host, each.port) for each in answer.brokers][:2] == [("10.0.0.1", 9092), ("localhost", 9092)]
    assert answer.error_code == ErrorCode.NONE


def test_brokers_without_this_listener_cannot_be_reached() -> None:
    broker = Broker(image=three())
    broker.context.listener_name = "OTHER"
    answer = broker.ask(describe_cluster, DescribeClusterRequest(), 1)
    assert [each.broker_id for each in answer.brokers] == [1]
