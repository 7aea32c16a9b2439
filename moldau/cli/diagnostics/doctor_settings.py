"""The settings checks of `moldau doctor`: the brokers' settings must agree, and every controller must be a voter."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress

from moldau.cli.diagnostics.doctor_findings import CheckResult, CheckStatus
from moldau.client.admin.configs import broker_config_sources, comparable_configs, hiding_nodes
from moldau.client.admin.quorum import QuorumInfo, quorum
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
    """Check that the brokers have the same settings. Also check that each broker with the controller role is a voter.

    Yield nothing for a single broker. Skip the check if the brokers' configs cannot be read.
    """
    if len(node_ids) < 2:
        return
    quick = connection.with_timeout_at_most(PROBE_TIMEOUT_S)
    try:
        with BrokerPool(quick) as brokers:
            sources = {node: broker_config_sources(brokers, node) for node in node_ids}
    except (MoldauError, OSError) as error:
        yield CheckResult(CHECK, CheckStatus.SKIPPED, str(error))
        return
    static = comparable_configs(sources)
    yield from settings_results(static, hiding_nodes(sources))
    with suppress(MoldauError, OSError):  # ignore errors, because the quorum check reports them
        yield from controllers_without_vote(static, voting_nodes(quorum(quick)))


def voting_nodes(state: QuorumInfo) -> set[int]:
    """Return the ids of the nodes that vote in the quorum.

    A node whose disk was replaced is left out: it is still listed as a voter, but fetches only as an observer.
    """
    observers = {replica.id for replica in state.replicas if replica.role == "observer"}
    return {voter.id for voter in state.voters} - observers.intersection(state.silent_voters)


def controllers_without_vote(static: Mapping[int, Mapping[str, str]], voters: Collection[int]) -> Iterator[CheckResult]:
    """Yield a warning for each broker that has the controller role but is not a voter.

    This can happen after a recovery of the quorum.
    """
    controllers = [node for node, settings in static.items() if "controller" in settings.get("process.roles", "")]
    for node in sorted(set(controllers).difference(voters)):
        summary = f"node {node} has the controller role, but is not a voter"
        hint = "the node cannot replace a failed controller: restart it with controller.quorum.auto.join.enable=true"
        yield CheckResult("quorum", CheckStatus.WARN, summary, hint)


def settings_results(static: Mapping[int, Mapping[str, str]], hiding: Collection[int] = ()) -> list[CheckResult]:
    """Return warnings about settings and listeners that differ between brokers.

    `static` has the settings by node id. `hiding` lists the nodes that do not reveal their per-listener settings.
    """
    from moldau.core.config.shared_settings import compare, differences

    different = differences(compare(static, hiding)).values()
    results = [*(CheckResult(CHECK, CheckStatus.WARN, text, HINT) for text in different), *_missing_listeners(static)]
    results = results or [CheckResult(CHECK, CheckStatus.OK, f"the same on {len(static)} brokers")]
    if hiding:
        summary = f"listener.name.* of node {', '.join(map(str, hiding))}: an earlier release hides these settings"
        results.append(CheckResult(CHECK, CheckStatus.SKIPPED, summary))
    return results


def _missing_listeners(static: Mapping[int, Mapping[str, str]]) -> Iterator[CheckResult]:
    """Yield a warning for each listener that some brokers have and other brokers lack."""
    from moldau.core.config.shared_settings import broker_listeners

    listeners = {node: broker_listeners(settings) for node, settings in sorted(static.items())}
    for name in sorted({name for names in listeners.values() for name in names}):
        if lacking := [str(node) for node, names in listeners.items() if name not in names]:
            hint = "that listener's clients cannot use partitions led by this node: add the listener to `listeners`"
            yield CheckResult(CHECK, CheckStatus.WARN, f"node {', '.join(lacking)} lacks the listener {name}", hint)
