"""The checks of `moldau doctor` about the balancer. Mere imbalance is no warning, because the cluster works."""

from __future__ import annotations

from collections.abc import Iterator

from moldau.cli.diagnostics.doctor_findings import CheckResult, CheckStatus
from moldau.client.admin.balancer import balancer_status
from moldau.client.config import Connection
from moldau.client.diagnostics.balancer_copies import STATUS_TIMEOUT_S
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError
from moldau.core.placement.status import BalancerStatus

CHECK = "balancer"
DETAILS = "`moldau cluster balancer` shows the brokers' load and the moves"


def balancer(connection: Connection) -> Iterator[CheckResult]:
    """Nothing if the cluster has no balancer. Skipped without the permission to describe the cluster."""
    try:
        with BrokerPool(connection.with_timeout_at_most(STATUS_TIMEOUT_S)) as brokers:
            status = balancer_status(brokers)
    except (MoldauError, OSError) as error:
        yield CheckResult(CHECK, CheckStatus.SKIPPED, str(error))
    else:
        if status is not None:
            yield from balancer_results(status)


def balancer_results(status: BalancerStatus) -> Iterator[CheckResult]:
    """Its state, its problems, and the maintenance marks."""
    severity = CheckStatus.WARN if status.state == "paused" else CheckStatus.OK
    hint = DETAILS if status.planned or status.running or status.state == "paused" else ""
    if len(status.brokers) > 1 or hint:  # a single broker has nothing to balance
        yield CheckResult(CHECK, severity, f"{status.state}: {status.summary}", hint)
    for problem in status.problems:
        yield CheckResult(CHECK, CheckStatus.WARN, problem, DETAILS)
    running = {broker.id for broker in status.brokers if broker.state in ("active", "cordoned")}
    for node in status.maintenance_nodes:
        found = f"node {node} is marked for maintenance{', although it is running' if node in running else ''}"
        hint = f"the balancer replaces no lost replica until `moldau cluster maintenance {node} --end`"
        yield CheckResult("maintenance", CheckStatus.WARN, found, hint)
