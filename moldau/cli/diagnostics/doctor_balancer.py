"""The balancer checks of `moldau doctor`. Imbalance alone causes no warning, because the cluster still works."""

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
    """Yield the results of the balancer checks, or nothing if the cluster has no balancer.

    If the status cannot be read, for example without the right to describe the cluster, the check is skipped.
    """
    try:
        with BrokerPool(connection.with_timeout_at_most(STATUS_TIMEOUT_S)) as brokers:
            status = balancer_status(brokers)
    except (MoldauError, OSError) as error:
        yield CheckResult(CHECK, CheckStatus.SKIPPED, str(error))
    else:
        if status is not None:
            yield from balancer_results(status)


def balancer_results(status: BalancerStatus) -> Iterator[CheckResult]:
    """Yield check results for the balancer's state, its problems, and the nodes marked for maintenance."""
    severity = CheckStatus.WARN if status.state == "paused" else CheckStatus.OK
    hint = DETAILS if status.planned or status.running or status.state == "paused" else ""
    if len(status.brokers) > 1 or hint:  # a single broker has nothing to balance
        yield CheckResult(CHECK, severity, f"{status.state}: {status.summary}", hint)
    for problem in status.problems:
        yield CheckResult(CHECK, CheckStatus.WARN, problem, DETAILS)
    running = {broker.id for broker in status.brokers if broker.state in ("active", "cordoned")}
    for node in status.maintenance_nodes:
        summary = f"node {node} is marked for maintenance{', although it is running' if node in running else ''}"
        hint = f"the balancer does not replace lost replicas until you run `moldau cluster maintenance {node} --end`"
        yield CheckResult("maintenance", CheckStatus.WARN, summary, hint)
