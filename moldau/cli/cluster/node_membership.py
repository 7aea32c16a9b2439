"""`moldau cluster join` and `leave`: add a node to a cluster, or remove one."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

import click
from confluent_kafka import KafkaException

from moldau.cli.cluster.drain import drain, replicas_on
from moldau.cli.cluster.reassign_throttle import RATE
from moldau.cli.common.addresses import join_address
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import connection_options
from moldau.cli.common.output import confirm, message
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import (
    alter_broker_configs,
    alter_default_list,
    broker_config_sources,
    comparable_configs,
    describe_broker_configs,
    hides_listener_configs,
    hiding_nodes,
)
from moldau.client.admin.propagation import read_until
from moldau.client.admin.quorum import (
    NO_CONTROLLER,
    SILENT_MS,
    ClusterNodes,
    QuorumInfo,
    nodes,
    quorum,
    remove_voter,
    unregister_broker,
)
from moldau.client.config import Connection
from moldau.client.errors import Unreachable, error_text, suppress_codes
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ConfigError, ErrorCode, KafkaError, MoldauError
from moldau.core.base.options import INT_MAX
from moldau.core.base.properties import escape_value

if TYPE_CHECKING:
    from moldau.core.config.shared_settings import NodesByValue
    from moldau.core.server.cluster.join_security import JoinSecurity
    from moldau.core.server.cluster.join_settings import ExistingCluster

DEPARTED = "moldau.departed.nodes"
MAX_ID = "moldau.unregistered.max.id"
LEAVE_REQUESTED = "moldau.leave.requested.ms"
AGAIN = "run this command again"
AUTO_JOIN = "controller.quorum.auto.join.enable"
LOOK_S = 0.5
ELECTION_LOOKS = 20
NODE_ID = click.IntRange(0, INT_MAX)


@click.command()
@click.option("--id", "node_id", type=NODE_ID, help="The new node's id.  [default: one that the cluster never had]")
@click.option("--controller", metavar="HOST:PORT", default="", help="Also make the node a controller, at this address.")
@click.option("--save", type=click.File("w", lazy=True), metavar="FILE", help="Write the settings to a file.")
@connection_options
def join(connection: Connection, node_id: int | None, controller: str, save: click.utils.LazyFile | None) -> None:
    """Print the settings for a new node to join the cluster.

    `moldau serve --join` does this and starts the node, in one step.

    The output includes the running brokers' settings, except secrets and settings that are specific to one machine. If
    the node cannot join, the error says why. An id counts as free until its node runs, so use --id when you prepare
    several nodes.

    \b
    Example: add a broker
      moldau cluster join --save node-2.properties
      moldau serve -c node-2.properties --data-dir node-2 --listener 9094
    """
    from moldau.core.config.shared_settings import agreed, differences
    from moldau.core.server.cluster.join_security import AUDIT_DIRECTORY, JoinSecurity
    from moldau.core.server.cluster.join_settings import next_node_id, settings_to_join

    members = nodes(connection)
    cluster = existing_cluster(members)
    if node_id is None:
        node_id = next_node_id(cluster._replace(former_max_id=former_max_id(connection)))
    try:
        settings = settings_to_join(cluster, node_id, controller)
    except ConfigError as error:
        raise CliError(str(error)) from None
    try:
        security, shared = security_of_cluster(connection, members), shared_settings_of_cluster(connection, members)
    except CliError as error:
        message(f"warning: {error}; copy these settings from another node")
        security = JoinSecurity({}, [], [])
        shared = {}
    for difference in differences(shared).values():
        message(f"warning: {difference}; choose the value for the new node")
    if controller and (problem := controller_settings_problem(members)):
        message(f"warning: {problem}; copy these settings from a controller")
    if problem := listener_settings_problem(security):
        message(f"warning: {problem}; copy these settings from another node")
    if problem := missing_rack_problem(members):
        message(f"warning: {problem}")
    lines = [
        f"{name}={escape_value(value)}" for name, value in {**settings, **agreed(shared), **security.settings}.items()
    ]
    if security.secrets:
        lines += ["# Brokers do not reveal secrets. Copy these from another node:"]
        lines += [f"#{name}=" for name in security.secrets]
    text = "".join(f"{line}\n" for line in lines)
    if save is None:
        click.echo(text, nl=False)
    else:
        save.write(text)
    file = "FILE" if save is None else save.name
    second = f" --listener {members.listener}://{controller}" if controller else ""
    prefixes = ["" if name == "PLAINTEXT" else f"{name}://" for name in security.listeners] or [""]
    listeners = " ".join(f"--listener {prefix}HOST:PORT" for prefix in prefixes)
    message(f"node {node_id} can join: moldau serve -c {file} --data-dir DIR {listeners}{second}")
    if security.is_audited:
        message(f"the other nodes keep an audit log: set {AUDIT_DIRECTORY} for the new node too")
    if security.secrets:
        message(f"first fill in {', '.join(security.secrets)}")
    if stores := sorted({path for name, path in security.settings.items() if name.endswith("store.location")}):
        message(f"the node needs {' and '.join(stores)}; its certificate must contain its host name")


def existing_cluster(members: ClusterNodes) -> ExistingCluster:
    """Describe the existing cluster. A joining node derives its settings from this description."""
    from moldau.core.server.cluster.join_settings import ExistingCluster

    return ExistingCluster(members.cluster_id, members.levels, members.brokers, members.controllers, members.listener)


def former_max_id(connection: Connection) -> int:
    """Return the highest id among the cluster's removed nodes, or 0. Raise CliError if the ids cannot be read."""
    try:
        return max(_listed_ids(connection, DEPARTED, MAX_ID), default=0)
    except MoldauError as error:
        hint = "you need DescribeConfigs permission on the cluster"
        raise CliError(f"the ids of former nodes cannot be read: {error_text(error)}", hint=hint) from None


def _listed_ids(connection: Connection, *names: str) -> list[int]:
    """Return the node ids that are listed in the named cluster-wide configs."""
    with BrokerPool(connection) as brokers:
        entries = [entry for entry in describe_broker_configs(brokers, None, names) if entry.name in names]
    return [int(item) for entry in entries for item in (entry.value or "").split(",") if item.isdecimal()]


def shared_settings_of_cluster(connection: Connection, members: ClusterNodes) -> dict[str, NodesByValue]:
    """Read the settings that all nodes should share from the running brokers.

    The result has the static settings, and any setting whose effective value differs between brokers. Raise CliError if
    a broker's settings cannot be read. Raise ConfigError if the same dynamic value was set on each broker separately,
    because a new node would not inherit it.
    """
    from moldau.core.config.shared_settings import agreed, compare
    from moldau.core.config.tls_config import LISTENER_PREFIX

    sources = {}
    with BrokerPool(connection) as brokers:
        for node in sorted(members.brokers.keys() - members.away):
            try:
                sources[node] = broker_config_sources(brokers, node)
            except MoldauError as error:
                hint = "check that the node is reachable, and that you have DescribeConfigs permission on the cluster"
                raise CliError(f"the settings of node {node} cannot be read: {error_text(error)}", hint=hint) from None
    effective = compare(comparable_configs(sources), hiding_nodes(sources))
    for static, default, per_broker, _ in sources.values():
        inherited = agreed(compare({0: {**static, **default}}))
        for name, value in agreed(effective).items():
            # Reject a value that was set separately on each broker. It may be temporary, so the new node must not store
            # it. Listener settings are allowed, because they cannot become cluster-wide defaults.
            if name in per_broker and inherited.get(name) != value and not name.startswith(LISTENER_PREFIX):
                raise ConfigError(
                    f"all brokers use {name}={value}, but a new broker would not inherit it, because it was set per "
                    "broker with `moldau cluster alter ID`. Reset it on each broker, or make it the default: `moldau "
                    f"cluster alter --default --set {name}={value}`"
                )
    different = {name: values for name, values in effective.items() if len(values) > 1}
    return compare({node: configs.static for node, configs in sources.items()}, hiding_nodes(sources)) | different


def controller_settings_problem(members: ClusterNodes) -> str | None:
    """Return a message if no running broker can supply the settings for a new controller, otherwise None."""
    if members.controllers.keys().isdisjoint(members.brokers.keys() - members.away):
        return "the controllers' settings cannot be read, because no controller also runs as a broker"
    return None


def listener_settings_problem(security: JoinSecurity) -> str | None:
    """Return a message if the settings of some listeners cannot be read, otherwise None.

    Without these settings, a new node's listeners could be less strict than the rest of the cluster.
    """
    if not security.unreadable:
        return None
    names = ", ".join(f"listener.name.{name.lower()}.*" for name in security.unreadable)
    return f"the settings {names} cannot be read, because brokers of an earlier release do not reveal them"


def missing_rack_problem(members: ClusterNodes) -> str | None:
    """Return the warning for a new node without a rack, or None if the cluster has no racks."""
    if not members.racks:
        return None
    return f"the cluster's brokers have racks ({', '.join(sorted(members.racks))}): set broker.rack for the new node"


def security_of_cluster(connection: Connection, members: ClusterNodes) -> JoinSecurity:
    """Return the security settings for a new node, copied from the running broker with the most listeners.

    Raise CliError if no broker's settings can be read.
    """
    from moldau.core.server.cluster.join_security import security_to_join

    problem = "no broker is running"
    candidates = []
    for node in sorted(members.brokers.keys() - members.away):
        try:
            entries = Admin(connection).broker_configs(node)
        except (KafkaException, MoldauError) as error:
            problem = error_text(error)
        else:
            configured = {entry.name: entry.value for entry in entries if entry.source != "DEFAULT_CONFIG"}
            is_complete = not hides_listener_configs({entry.name for entry in entries})
            candidates.append(security_to_join(configured, members.listener, is_complete=is_complete))
    if not candidates:
        raise CliError(f"the cluster's security settings cannot be read: {problem}")
    return max(candidates, key=lambda security: (len(security.listeners), not security.unreadable))


@dataclass(slots=True, kw_only=True)
class _LeavingNode:
    """What `leave` currently knows about the node that it removes."""

    id: int
    is_voter: bool
    is_running: bool
    ends_itself: bool  # whether the node can shut down by itself
    auto_joins: bool

    @property
    def stays_voter(self) -> bool:
        """Whether the node remains a voter until an operator stops it, because it would join again at once."""
        return self.auto_joins and not self.ends_itself


@click.command()
@click.argument("node", metavar="ID", type=NODE_ID)
@click.option("--throttle", "rate", type=RATE, help="Limit the copying to this many bytes per second, such as 50MB.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connection_options
def leave(connection: Connection, node: int, rate: int | None, yes: bool) -> None:
    """Remove node ID from the cluster.

    Reassigns its partitions to other brokers, removes it from the voters, and unregisters it. A running node then exits
    with code 0, and does so at every start until you delete the file `left-cluster` in its data directory.

    You can interrupt and repeat the command, even after a running node has left. If one of the node's partitions has no
    leader, the command reports that and changes nothing. You can also remove a broker that is down. That broker exits
    at its next start. To let it rejoin, delete `left-cluster` and set `moldau.rejoin.enable=true`.

    Nodes of Apache Kafka, of earlier releases and of `serve --brokers` cannot shut down by themselves. Stop such a node
    when it has been drained, and run the command again. Stop a controller-only node first.
    """
    from moldau.core.server.cluster.join_settings import static_quorum_problem

    members = nodes(connection)
    state = quorum(connection)
    voters = {voter.id: voter.directory_id for voter in state.voters}
    admin = Admin(connection)
    if node not in members.brokers and node not in voters and not replicas_on(admin, node):
        if not _has_departed(connection, node):
            hint = "`moldau cluster brokers` lists them"
            raise CliError(f"node {node} was not found", code=Exit.NOT_FOUND, hint=hint)
        message(f"node {node} has left the cluster")
        return
    running = members.brokers.keys() - members.away
    settings = _settings_of(admin, node) if node in running else {}
    others = running - {node}  # once the node shuts down, the remaining requests must go to these brokers
    leaving = _LeavingNode(
        id=node,
        is_voter=node in voters,
        is_running=node in running,
        ends_itself=LEAVE_REQUESTED in settings and not settings.get("moldau.shared.listeners") and bool(others),
        auto_joins=settings.get(AUTO_JOIN) == "true",
    )
    if leaving.is_voter:
        if problem := static_quorum_problem(members.levels):
            raise CliError(problem, hint=f"upgrade, and {AGAIN}; on Moldau, only a majority of controllers must be up")
        _check_voter_removal(state, node, stays_voter=leaving.stays_voter)
    if leaving.is_running and (leaving.ends_itself or leaving.is_voter) and sys.stdin.isatty():
        # Ask only on a terminal. Earlier releases needed no --yes for a node without partitions, and existing scripts
        # must keep working.
        count = len(replicas_on(admin, node))
        partitions = f", and reassign its {count} partitions to other brokers" if count else ""
        confirm(f"Remove the running node {node} from the cluster{partitions}?", yes=yes)
        yes = True
    drain(connection, admin, node, yes=yes, rate=rate)
    if leaving.is_running and node in nodes(connection).away:
        message(f"node {node} has stopped in the meantime")
        leaving.is_running = False
        leaving.ends_itself = False
    if leaving.ends_itself:
        _ask_to_shut_down(connection, leaving)
    if leaving.is_running and not leaving.ends_itself:
        _prepare_manual_stop(connection, leaving)
        return
    message(f"node {node} has been drained")
    outlook = _remove_drained(connection, leaving, members, state, others)
    message(f"node {node} has left the cluster: {outlook}")


def _ask_to_shut_down(connection: Connection, node: _LeavingNode) -> None:
    """Tell a drained node to leave, or clear its `ends_itself` if the active controller does not support that.

    Raise CliError if the controllers would have no majority without the node.
    """
    if node.is_voter:  # check the quorum again before the node is told to leave
        _check_voter_removal(_confirmed_quorum(connection, node.id), node.id)
    if _request_departure(connection, node.id):
        return
    message(f"node {node.id} cannot shut down by itself, because the active controller does not support that")
    node.ends_itself = False
    if node.is_voter:
        _check_voter_removal(quorum(connection), node.id, stays_voter=node.stays_voter)


def _prepare_manual_stop(connection: Connection, node: _LeavingNode) -> None:
    """Remove a drained, running node from the voters if possible, and ask the operator to stop it."""
    if node.is_voter and not node.stays_voter:
        _remove_voter(connection, node.id)
        _wait_until_observer(connection, node.id)
    message(f"node {node.id} has been drained: stop it, then run this command again")


def _remove_drained(
    connection: Connection, node: _LeavingNode, members: ClusterNodes, state: QuorumInfo, others: set[int]
) -> str:
    """Remove a drained node from the voters and brokers, and return a text that says what happens to it next.

    `members` and `state` describe the cluster before the drain. `others` has the ids of the other running brokers.
    """
    if node.ends_itself:
        servers = ",".join(join_address(*members.brokers[id]) for id in sorted(others))
        connection = connection.with_settings({"bootstrap.servers": servers})
    is_recorded = node.ends_itself or _record_departure(connection, node.id)
    if _remove_voter(connection, node.id) and node.ends_itself:
        _wait_until_observer(connection, node.id)
    is_broker = node.id in members.brokers
    if is_broker:
        _unregister(connection, node.id)
        _warn_about_cordon(connection, node.id, others)
    elif node.is_voter and node.id not in state.silent_voters:
        _check_stays_out(connection, node.id)
    if node.ends_itself:
        return "it shuts down by itself"
    if is_recorded and is_broker and _rejects_return(connection, node.id):
        return "the cluster will reject it if it is started again"
    return "keep it stopped, or it may join again"


def _check_voter_removal(state: QuorumInfo, node: int, *, stays_voter: bool = False) -> None:
    """Raise CliError if the controllers would have no majority without this node.

    `stays_voter` means that the node remains a voter until it is stopped, because it has auto-join enabled.
    """
    others = {voter.id for voter in state.voters} - {node}
    if not others:
        hint = "first add another controller: run `moldau serve --join` with a CONTROLLER listener"
        raise CliError(f"node {node} is the only controller", hint=hint)
    if len(others) == 1 and stays_voter:
        raise CliError(
            f"there are only two controllers, so the quorum would lose its majority when node {node} stops",
            hint=f"add a third controller, or restart node {node} with -X {AUTO_JOIN}=false first",
        )
    down = sorted(others.intersection(state.silent_voters))
    if 2 * len(down) >= len(others):
        raise CliError(
            f"without node {node} the controllers would have no majority, because node {down[0]} does not respond",
            hint=f"start node {down[0]}, or remove it first",
        )


def _has_departed(connection: Connection, node: int) -> bool:
    """Return whether the cluster lists the node as having left.

    Scripts for earlier releases call `leave` again after stopping the node, and that call must succeed.
    """
    with suppress(MoldauError):
        return node in _listed_ids(connection, DEPARTED)
    return False


def _record_departure(connection: Connection, node: int) -> bool:
    """Add a stopped node to the cluster's list of departed nodes.

    Return False if the cluster does not support that config, or if the user may not set it.
    """
    with suppress_codes(KafkaError, ErrorCode.INVALID_CONFIG, ErrorCode.CLUSTER_AUTHORIZATION_FAILED):
        with BrokerPool(connection) as brokers:
            _despite_election(lambda: alter_default_list(brokers, DEPARTED, str(node), is_listed=True), ErrorCode.NONE)
        return True
    return False


def _rejects_return(connection: Connection, node: int) -> bool:
    """Return whether the controller remembers this unregistered node, and so would reject its return.

    Controllers of Apache Kafka and of earlier releases do not remember unregistered nodes.
    """
    with suppress(MoldauError):
        return max(_listed_ids(connection, MAX_ID), default=-1) >= node
    return False


def _request_departure(connection: Connection, node: int) -> bool:
    """Tell a running node that it is about to be removed. Return False if the controller does not support this."""
    try:
        _announce_departure(connection, node)
    except Unreachable as error:
        problem = f"node {node} has been drained, but cannot be told to leave: {error_text(error)}"
        raise CliError(problem, hint=f"{AGAIN}; the command also works if the node is down") from None
    except KafkaError as error:
        if error.code != ErrorCode.INVALID_CONFIG:
            raise
        return False
    return True


def _announce_departure(connection: Connection, node: int) -> None:
    """Set the configs that tell a node to leave the cluster, and wait until the node has seen them."""
    now_ms = str(time.time_ns() // 1_000_000)
    with BrokerPool(connection) as brokers:
        alter_default_list(brokers, DEPARTED, str(node), is_listed=True)
        alter_broker_configs(brokers, node, {LEAVE_REQUESTED: now_ms})

        def knows() -> bool:
            return any(entry.value == now_ms for entry in describe_broker_configs(brokers, node, [LEAVE_REQUESTED]))

        if not read_until(knows, bool, connection.timeout_s):
            raise CliError(f"node {node} did not see the request to leave in time", code=Exit.TIMEOUT, hint=AGAIN)


def _remove_voter(connection: Connection, node: int) -> bool:
    """Remove the node from the quorum's voters, and return whether it was a voter.

    The quorum is checked again, because it may have changed while the node was drained. Raise CliError if the other
    voters would have no majority.
    """
    state = _confirmed_quorum(connection, node)
    voter = next((replica for replica in state.voters if replica.id == node), None)
    if voter is not None:
        _check_voter_removal(state, node)
        _despite_election(lambda: remove_voter(connection, node, voter.directory_id), ErrorCode.VOTER_NOT_FOUND)
    return voter is not None


def _confirmed_quorum(connection: Connection, node: int) -> QuorumInfo:
    """Return the quorum's state, after waiting for a majority of the other voters to fetch from the leader.

    Only fetches during this call count, because a voter may have died a moment ago. If the wait times out, the voters
    that have not fetched are marked as silent. If `node` is not a voter, the call does not wait.
    """
    start_s = time.monotonic()
    waited_ms = 0
    while True:
        state = quorum(connection)
        others = [voter for voter in state.voters if voter.id != node]
        unheard = [voter for voter in others if not 0 <= voter.silent_ms <= waited_ms]
        if len(others) == len(state.voters) or 2 * len(unheard) < len(others):
            return state
        if waited_ms > SILENT_MS or not others:
            replicas = (replace(replica, silent_ms=-1) if replica in unheard else replica for replica in state.replicas)
            return replace(state, replicas=tuple(replicas))
        time.sleep(LOOK_S)
        waited_ms = int(1000 * (time.monotonic() - start_s))


def _check_stays_out(connection: Connection, node: int) -> None:
    """Raise CliError if a removed controller-only node becomes a voter again within a few seconds.

    Watching is the only way to know, because brokers cannot tell whether the node has auto-join enabled.
    """
    for _ in range(ELECTION_LOOKS):
        time.sleep(LOOK_S)
        voters = []
        with suppress(MoldauError, OSError):  # keep polling while no controller is active
            voters = quorum(connection).voters
        if any(voter.id == node for voter in voters):
            raise CliError(
                f"node {node} is still running, and has become a voter again",
                hint=f"restart it with -X {AUTO_JOIN}=false, and {AGAIN}",
            )


def _unregister(connection: Connection, node: int) -> None:
    """Unregister a drained broker, and wait until the cluster's metadata no longer lists it."""
    try:
        unregister = partial(unregister_broker, connection, node, only_if_drained=True)
        _despite_election(unregister, ErrorCode.BROKER_ID_NOT_REGISTERED)
    except KafkaError as error:
        if error.code != ErrorCode.POLICY_VIOLATION:
            raise
        raise CliError(
            f"node {node} stays registered, because it still has replicas; they are new, or ACLs hide them from you",
            hint=f"{AGAIN}, as a user with Describe permission on all topics",
        ) from None
    if node in read_until(lambda: nodes(connection).brokers, lambda known: node not in known, connection.timeout_s):
        raise CliError(f"node {node} has registered again", hint=AGAIN)


def _despite_election(change: Callable[[], None], done: ErrorCode) -> None:
    """Call `change`, and retry for a few seconds while no controller is active.

    The error code `done` counts as success: it means that an earlier attempt took effect.
    """
    for attempts_left in reversed(range(ELECTION_LOOKS)):
        try:
            return change()
        except KafkaError as error:
            if error.code == done:
                break
            if error.code not in NO_CONTROLLER or not attempts_left:
                raise
        time.sleep(LOOK_S)
    return None


def _wait_until_observer(connection: Connection, node: int) -> None:
    """Wait a few seconds for a removed voter to become an observer of the quorum.

    A node that was the active controller must first find its successor. Until then, the node cannot do a controlled
    shutdown. If stopped too early, it would still count as running for a while.
    """
    for _ in range(ELECTION_LOOKS):
        with suppress(MoldauError, OSError):  # keep polling while no controller is active
            if any(replica.id == node and replica.role == "observer" for replica in quorum(connection).replicas):
                return
        time.sleep(LOOK_S)


def _warn_about_cordon(connection: Connection, node: int, running: set[int]) -> None:
    """Warn if a future node with the same id may start out cordoned, and so get no new partitions.

    A controller of Apache Kafka or of an earlier release keeps the configs of a broker that it unregisters.
    """
    leader = quorum(connection).leader
    if leader in running and LEAVE_REQUESTED not in _settings_of(Admin(connection), leader):
        message(
            f"warning: a future node with id {node} may be cordoned, and get no new partitions; once it runs, use "
            f"`moldau cluster alter {node} --reset cordoned.log.dirs`"
        )


def _settings_of(admin: Admin, node: int) -> dict[str, str | None]:
    return {entry.name: entry.value for entry in admin.broker_configs(node)}
