"""Tells the replicas that the balancer is still copying from those that have fallen out of sync."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from types import MappingProxyType

from moldau.client.admin.balancer import balancer_status
from moldau.client.config import Connection
from moldau.client.model import PartitionKey
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.reassignment.reassignments import list_reassignments
from moldau.core.base.errors import MoldauError
from moldau.core.placement.status import BalancerStatus

STATUS_TIMEOUT_S = 5.0  # longer than the controller waits for a plan

Copies = Mapping[PartitionKey, Set[int]]  # the brokers that a partition is being copied to
NO_COPIES: Copies = MappingProxyType({})


def copies_of(status: BalancerStatus | None) -> Copies:
    """Only to running brokers: a move to a broker that is down is a fault."""
    if status is None:
        return NO_COPIES
    running = {broker.id for broker in status.brokers if broker.state in ("active", "cordoned")}
    return {
        (move.topic, move.partition): running.intersection(move.after).difference(move.before)
        for move in status.running
        if move.goal != "operator"
    }


def read_copies(connection: Connection) -> Copies:
    """Empty if the cluster does not report them."""
    quick = connection.with_timeout_at_most(STATUS_TIMEOUT_S)
    try:
        if not list_reassignments(quick):  # this is cheaper for the controller than the status
            return NO_COPIES
        with BrokerPool(quick) as brokers:
            return copies_of(balancer_status(brokers))
    except (MoldauError, OSError):
        return NO_COPIES


def lagging_replicas(key: PartitionKey, replicas: Iterable[int], isr: Iterable[int], copies: Copies) -> set[int]:
    """The replicas of a partition that are out of sync, other than the balancer's new ones."""
    return set(replicas).difference(isr, copies.get(key, ()))
