"""Reads the status of the controller's partition balancer. Rejections are raised as KafkaError."""

from __future__ import annotations

import msgspec

from moldau.client.errors import checked
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.decoding import prepared
from moldau.core.placement.status import BalancerStatus
from moldau.core.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
)


def balancer_status(brokers: BrokerPool) -> BalancerStatus | None:
    """Return the partition balancer's status. This needs DESCRIBE on the cluster.

    Return None for a tenant's user, and if the cluster runs Apache Kafka or an earlier release. While the balancer is
    off, the controller computes a plan for this call, which can take a few seconds.
    """
    request = ListPartitionReassignmentsRequest(topics=[], wants_balancer=True)
    response = checked(brokers.any.ask(request, ListPartitionReassignmentsResponse))
    return msgspec.json.decode(response.balancer, type=prepared(BalancerStatus)) if response.balancer else None
