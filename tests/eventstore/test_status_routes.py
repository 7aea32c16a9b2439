"""Projections and subscriptions export the metrics that they declare."""

from functools import partial

import pytest

from moldau.client.pipeline.model import NodeState
from moldau.client.pipeline.reports import ProjectionReport
from moldau.eventstore.status_routes import PROJECTION_GAUGES, SUBSCRIPTION_GAUGES, status_routes
from moldau.eventstore.subscriptions.status import SubscriptionReport
from moldau.worker.rest import RestRequest


@pytest.mark.parametrize(
    ("kind", "new_report", "gauges"),
    [
        ("projection", ProjectionReport, PROJECTION_GAUGES),
        ("subscription", partial(SubscriptionReport, partitions={}, errors=[]), SUBSCRIPTION_GAUGES),
    ],
)
def test_each_declared_gauge_has_a_sample_with_its_labels(kind, new_report, gauges):
    counts = dict.fromkeys(gauges.keys() - {"running"}, 1)
    report = new_report(name="totals", topic="orders", state=NodeState.RUNNING, **counts)
    *_, metrics = status_routes(kind, "orders", lambda: report, lambda: report, gauges)
    lines = metrics.handler(RestRequest({}, {}, b"")).body.decode().splitlines()
    samples = [line for line in lines if not line.startswith("#")]
    assert samples == [f'moldau_{kind}_{field}{{{kind}="totals",topic="orders"}} 1' for field in gauges]
