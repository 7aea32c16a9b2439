"""The checks of `moldau doctor` about the brokers' files: they agree, and nodes with the controller role vote."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress

from moldau.cli.diagnostics.doctor_findings import CheckResult, CheckStatus
from moldau.client.admin.configs import broker_config_sources, comparable_configs
from moldau.client.admin.quorum import quorum
from moldau.client.config import Connection
from moldau.client.diagnostics.connectivity import PROBE_TIMEOUT_S
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError

CHECK = "settings"
HINT = (
    "the result depends on the node that handles a request: give all nodes the same value, and restart them; "
    "`moldau cluster alter ID --reset NAME` removes a broker's dynamic value"
)


def static_settings(connection: Connection, node_ids: Collection[int]) -> Iterator[CheckResult]:
    """Nothing for a single broker. Skipped without the permission to describe the cluster's configs."""
    if len(node_ids) < 2:
        return
    quick = connection.with_timeout_at_most(PROBE_TIMEOUT_S)
    try:
        with BrokerPool(quick) as brokers:
            static = comparable_configs({node: broker_config_sources(brokers, node) for node in node_ids})
    except (MoldauError, OSError) as error:
        yield CheckResult(CHECK, CheckStatus.SKIPPED, str(error))
        return
    yield from settings_results(static)
    with suppress(MoldauError, OSError):  # the check of the quorum reports that
        yield from controllers_without_vote(static, {voter.id for voter in quorum(quick).voters})


def controllers_without_vote(static: Mapping[int, Mapping[str, str]], voters: Collection[int]) -> Iterator[CheckResult]:
    """Brokers with the controller role that are no voters, as after a recovery of the quorum."""
    controllers = [node for node, settings in static.items() if "controller" in settings.get("process.roles", "")]
    for node in sorted(set(controllers).difference(voters)):
        found = f"node {node} has the controller role, but is not a voter"
        hint = "it cannot replace a failed controller: restart it with controller.quorum.auto.join.enable=true"
        yield CheckResult("quorum", CheckStatus.WARN, found, hint)


def settings_results(static: Mapping[int, Mapping[str, str]]) -> list[CheckResult]:
    """A warning for each setting that differs. `static`: the settings by node id."""
    from moldau.core.server.config.shared_settings import compare, differences

    warnings = [CheckResult(CHECK, CheckStatus.WARN, text, HINT) for text in differences(compare(static)).values()]
    return warnings or [CheckResult(CHECK, CheckStatus.OK, f"the same on {len(static)} brokers")]
