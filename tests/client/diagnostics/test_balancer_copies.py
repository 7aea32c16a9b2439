"""Which replicas that are out of sync are no fault."""

from __future__ import annotations

from moldau.client.diagnostics.balancer_copies import copies_of, lagging_replicas
from tests.support.balancer_status import move, status


def test_only_the_balancers_copies_to_running_brokers_are_no_fault() -> None:
    copies = copies_of(status(running=[move(), move(partition=1, goal="operator"), move(partition=2, after=(3,))]))
    assert lagging_replicas(("orders", 0), (2, 1), (1,), copies) == set()
    assert lagging_replicas(("orders", 0), (2, 1, 4), (1,), copies) == {4}
    assert lagging_replicas(("orders", 1), (2, 1), (1,), copies) == {2}
    assert lagging_replicas(("orders", 2), (3, 1), (1,), copies) == {3}
